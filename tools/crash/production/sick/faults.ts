/** Faults that leave a worker alive, but unable to finish its jobs. */
import { setTimeout as pauseFor } from "node:timers/promises";
import type { ProxiedConnection, TcpProxy } from "../../../../test/support/tcp-proxy.js";
import { pollUntil } from "../poll.js";
import type { Host } from "./host.js";
import { QUERY_UNDER_LOCK } from "./protocol.js";

/** What a fault can act on. Each trial has its own proxy, role and account. */
export interface Target {
  /** The name of the sick worker's role, of its queue and of its account. Also its password. */
  readonly name: string;
  readonly proxy: TcpProxy;
  readonly host: Host;
  readonly leaseMs: number;
  readonly query: <Row>(text: string) => Promise<Row[]>;
}

export interface SickFault {
  /** Makes the worker sick. `giveJobs` enqueues its jobs. Throws if the fault misses its aim. */
  inject(target: Target, giveJobs: () => Promise<unknown>): Promise<unknown>;
  /** Called only after the jobs have finished, or their time is up. */
  heal(target: Target): unknown;
  /** The fault interrupts a callback, which uses an attempt. Both workers have the same role. */
  readonly hitsCommit?: true;
  /** The worker needs a process of its own. */
  readonly freezes?: true;
  readonly isPooled?: true;
  /** No transaction can begin until the fault ends, so the worker has to say so. */
  readonly preventsBegin?: true;
  /** How long each handler works before it commits, in leases. */
  readonly workLeases?: number;
  /** How long its jobs may take, if that is longer than usual. */
  readonly maxLeases?: number;
}

const silence = (isAffected: (link: ProxiedConnection) => boolean): SickFault => ({
  inject({ proxy }, giveJobs) {
    for (const link of proxy.connections) if (isAffected(link)) link.silence();
    return giveJobs();
  },
  heal: closeSilentLinks,
});

/** Does what TCP does after many minutes. */
function closeSilentLinks({ proxy }: Target): void {
  for (const link of proxy.connections) if (link.isSilent()) link.close();
}

/** Strikes when `commit` has locked the account and sends its next query. */
const aimAtCommit =
  (
    strike: (target: Target, link: ProxiedConnection, data: Buffer) => Buffer,
  ): SickFault["inject"] =>
  async (target, giveJobs) => {
    let isHit = false;
    target.proxy.intercept((data, direction, link) => {
      if (isHit || direction === "toClient" || !data.includes(QUERY_UNDER_LOCK)) return "pass";
      isHit = true;
      return strike(target, link, data);
    });
    await giveJobs();
    if (!(await pollUntil(() => isHit, 60_000))) throw new Error("No commit was hit.");
  };

const freeze: SickFault = {
  hitsCommit: true,
  freezes: true,
  inject: aimAtCommit(({ host }, _, data) => {
    host.signal("SIGSTOP");
    return data;
  }),
  heal: ({ host }) => host.signal("SIGCONT"),
};

const SYNC = Buffer.from("S\0\0\0\x04");

const drop: SickFault = {
  hitsCommit: true,
  inject: aimAtCommit((_, link, data) => {
    link.silence();
    // The last packet is lost too. After a Sync, the server's idle timeout would apply.
    return data.includes(SYNC) ? data.subarray(0, data.indexOf(SYNC)) : data;
  }),
  heal: closeSilentLinks,
};

const FAULTS = {
  // Without any error, only ten leases of silence tell this pool from a busy one.
  "silent-pool": { ...silence((link) => !link.isDedicated()), maxLeases: 12 },
  "silent-connections": silence(() => true),
  "rotated-password": {
    preventsBegin: true,
    async inject({ name, query, proxy }, giveJobs) {
      await query(`alter role ${name} password 'rotated'`);
      for (const link of proxy.connections) if (!link.isDedicated()) link.close();
      await giveJobs();
    },
    heal: ({ name, query }) => query(`alter role ${name} password '${name}'`),
  },
  "frozen-commit": freeze,
  "frozen-pooled-commit": { ...freeze, isPooled: true },
  "dropped-commit": drop,
  "dropped-pooled-commit": { ...drop, isPooled: true },
  // A role's limit raises the same error as the server's (53300), and spares the other trials.
  "no-slots": {
    workLeases: 1.2,
    inject: ({ name, query }, giveJobs) =>
      query(`alter role ${name} connection limit 0`).then(giveJobs),
    heal: ({ name, query }) => query(`alter role ${name} connection limit -1`),
  },
  // A full disk stops every worker, so it ends before the jobs can finish.
  "full-disk": {
    async inject({ name, query, leaseMs }, giveJobs) {
      await query(`insert into public.app_full_disks values ('${name}')`);
      await giveJobs();
      await pauseFor(leaseMs / 2);
      await query(`delete from public.app_full_disks where account = '${name}'`);
    },
    heal() {},
  },
} satisfies Record<string, SickFault>;

export type SickFaultName = keyof typeof FAULTS;

export const SICK_FAULTS: Readonly<Record<SickFaultName, SickFault>> = FAULTS;

export const SICK_FAULT_NAMES = Object.keys(FAULTS) as readonly SickFaultName[];

export const CREATE_SICK_TABLES: string = `
  create table public.app_accounts (name text primary key);
  create table public.app_effects (job_id bigint not null, account text not null);
  create table public.app_full_disks (account text primary key);
  create function public.check_disk() returns trigger language plpgsql as $$ begin
    if exists (select from public.app_full_disks where account = new.account) then
      raise disk_full using message = 'could not extend file: No space left on device';
    end if;
    return new;
  end $$;
  create trigger check_disk before insert on public.app_effects
    for each row execute function public.check_disk();
  grant all on all tables in schema public to public;
  grant all on all sequences in schema public to public;`;
