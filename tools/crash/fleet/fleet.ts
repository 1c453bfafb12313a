import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, openSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import type { FleetEntry } from "../ledger/entries.js";
import type { JsonLog } from "../ledger/json-log.js";
import type { ProcessSlot } from "../plan/fault.js";
import type { CrashLevel } from "../plan/level.js";
import { listProcessSlots } from "../plan/make-plan.js";
import {
  CONFIG_ENV_VAR,
  type ProcessConfig,
  type QueueImplementation,
} from "../programs/process-setup.js";

/** The worker and producer processes of a run. Crashed processes are restarted until `stop()`. */
export interface Fleet {
  /** Starts every process. */
  start(): void;
  /** Sends a signal to a process. Returns false if the process is not running. */
  signal(slot: ProcessSlot, signal: NodeJS.Signals, downMs?: number): boolean;
  /**
   * Assigns each slot the version chosen by `runsOld`, and replaces processes on the other version.
   */
  deploy(runsOld: (slot: ProcessSlot) => boolean): void;
  /**
   * For how long the slot's process has been up, in milliseconds; 0 if it is down or still runs the
   * other version.
   */
  deployedMs(slot: ProcessSlot): number;
  /** The slots of the running workers. */
  workers(): readonly ProcessSlot[];
  /** The name of the slot's running process, such as `w3.2` for the second start of worker 3. */
  who(slot: ProcessSlot): string | undefined;
  /** Whether every producer has enqueued its whole workload. */
  producersAreDone(): boolean;
  /** Sends SIGTERM to all processes and waits for them to exit. Kills the rest after `limitMs`. */
  stop(limitMs: number): Promise<void>;
  /** Kills all processes immediately. */
  killAll(): void;
  /** How many processes were started so far. */
  spawnCount(): number;
}

export interface FleetOptions {
  readonly level: CrashLevel;
  readonly seed: number;
  readonly folder: string;
  readonly bundle: string;
  /** The program of the slots that run the previous release. */
  readonly oldBundle?: string | undefined;
  readonly startedAtMs: number;
  readonly urlFor: (slot: ProcessSlot) => Promise<string>;
  readonly journal: JsonLog<FleetEntry>;
  /** The queue implementation under test. @default "drizzle-queue" */
  readonly contender?: QueueImplementation | undefined;
  /** The processes to start. Defaults to the level's workers and producers. */
  readonly slots?: readonly ProcessSlot[];
}

interface FleetProcess {
  readonly slot: ProcessSlot;
  incarnation: number;
  /** Whether the slot's next process runs the previous release. */
  isOld: boolean;
  /** When the process started. Undefined if it does not run the slot's assigned version. */
  deployedAtMs: number | undefined;
  child: ChildProcess | undefined;
  /** The terminating signal that the harness sent, if any. */
  because: "kill" | "term" | null;
  /** Whether the process was sent SIGTERM. */
  gotSigterm: boolean;
  signalledAtMs: number;
  downMs: number;
  isDone: boolean;
}

const clockShift = fileURLToPath(new URL("../programs/clock-shift.js", import.meta.url));

/** The leak check forces garbage collection and uses the experimental `v8.queryObjects()`. */
const NODE_FLAGS = ["--expose-gc", "--disable-warning=ExperimentalWarning"];

/** Restart delay for a process that exited by itself. */
const DEFAULT_DOWNTIME_MS = 300;

/** Every other process has its clock skewed by half an hour, forward or back. */
const CLOCK_SKEWS_MS = [0, 1_800_000, 0, -1_800_000];
const TIME_ZONES = ["UTC", "Asia/Kathmandu", "America/St_Johns", "Pacific/Chatham"];

/** Creates a fleet that has not started. */
export function createFleet(options: FleetOptions): Fleet {
  const { level, folder, journal } = options;
  const members = new Map<ProcessSlot, FleetProcess>();
  const all = options.slots ?? [
    ...listProcessSlots("w", level.workers),
    ...listProcessSlots("p", level.producers),
  ];
  for (const slot of all) members.set(slot, newMember(slot));
  let isStopping = false;
  let spawnCount = 0;

  const launch = async (member: FleetProcess): Promise<void> => {
    // If the run was aborted, the proxy is already closed.
    if (isStopping) return;
    const url = await options.urlFor(member.slot);
    if (isStopping || member.child !== undefined) return;
    member.incarnation += 1;
    spawnCount += 1;
    const who = `${member.slot}.${member.incarnation}`;
    const child = spawnMember(options, member, who, url);
    member.child = child;
    member.deployedAtMs = performance.now();
    member.because = null;
    member.gotSigterm = false;
    journal.write({ what: "spawn", who, isOld: member.isOld, atMs: Date.now() });
    child.once("exit", (code, signal) => onExit(member, who, { code, signal }));
  };

  const onExit = (
    member: FleetProcess,
    who: string,
    how: { readonly code: number | null; readonly signal: NodeJS.Signals | null },
  ): void => {
    const isFinished = member.slot.startsWith("p") && how.code === 0;
    // SIGKILL may arrive too late for a process that was about to finish a graceful shutdown.
    const isStopped = member.gotSigterm && how.signal !== "SIGKILL";
    const because = isFinished ? "finished" : isStopped ? "term" : member.because;
    const tookMs = member.because === null ? null : performance.now() - member.signalledAtMs;
    journal.write({ what: "exit", who, ...how, because, tookMs, atMs: Date.now() });
    member.child = undefined;
    if (isFinished) member.isDone = true;
    if (!isStopping && !member.isDone) setTimeout(() => void launch(member), member.downMs);
    member.downMs = DEFAULT_DOWNTIME_MS;
  };

  const signal: Fleet["signal"] = (slot, name, downMs = DEFAULT_DOWNTIME_MS) => {
    const member = members.get(slot);
    // Do not signal a killed process whose exit event is still pending.
    if (member?.child === undefined || member.because === "kill") return false;
    const who = `${slot}.${member.incarnation}`;
    if (name === "SIGKILL" || name === "SIGTERM") {
      if (member.because === null) member.signalledAtMs = performance.now();
      member.because = name === "SIGKILL" ? "kill" : "term";
      if (name === "SIGTERM") member.gotSigterm = true;
      member.downMs = downMs;
    }
    journal.write({ what: "signal", who, signal: name, atMs: Date.now() });
    return member.child.kill(name);
  };

  const running = (): FleetProcess[] => [...members.values()].filter((member) => member.child);

  return {
    start() {
      for (const member of members.values()) void launch(member);
    },
    signal,
    deploy(runsOld) {
      for (const member of members.values()) {
        if (member.isOld === runsOld(member.slot)) continue;
        member.isOld = !member.isOld;
        member.deployedAtMs = undefined;
        signal(member.slot, member.slot.startsWith("w") ? "SIGTERM" : "SIGKILL", 0);
      }
    },
    deployedMs(slot) {
      const { child, deployedAtMs } = members.get(slot) ?? {};
      return child === undefined || deployedAtMs === undefined
        ? 0
        : performance.now() - deployedAtMs;
    },
    workers: () => running().flatMap(({ slot }) => (slot.startsWith("w") ? [slot] : [])),
    who(slot) {
      const member = members.get(slot);
      return member?.child === undefined ? undefined : `${slot}.${member.incarnation}`;
    },
    producersAreDone: () =>
      [...members.values()].every((member) => !member.slot.startsWith("p") || member.isDone),
    async stop(limitMs) {
      isStopping = true;
      const exits = running().map(
        ({ child }) => new Promise((resolve) => child?.once("exit", resolve)),
      );
      for (const { slot } of running()) signal(slot, "SIGTERM");
      const limit = setTimeout(() => running().map(({ child }) => child?.kill("SIGKILL")), limitMs);
      await Promise.all(exits);
      clearTimeout(limit);
    },
    killAll() {
      isStopping = true;
      for (const member of running()) {
        // The log file is closed before these exit events would fire.
        member.child?.removeAllListeners("exit").kill("SIGKILL");
        member.child = undefined;
      }
    },
    spawnCount: () => spawnCount,
  };

  function newMember(slot: ProcessSlot): FleetProcess {
    return {
      slot,
      incarnation: 0,
      isOld: false,
      deployedAtMs: undefined,
      child: undefined,
      because: null,
      gotSigterm: false,
      signalledAtMs: 0,
      downMs: DEFAULT_DOWNTIME_MS,
      isDone: false,
    };
  }

  function spawnMember(
    { bundle, oldBundle = bundle, seed, startedAtMs, contender = "drizzle-queue" }: FleetOptions,
    { slot, isOld }: FleetProcess,
    who: string,
    url: string,
  ): ChildProcess {
    const index = Number(slot.slice(1));
    const role = slot.startsWith("w") ? "worker" : "producer";
    const config: ProcessConfig = {
      who,
      role,
      index,
      url,
      folder,
      level,
      seed,
      startedAtMs,
      contender,
    };
    const output = openSync(join(folder, `output-${slot}.log`), "a");
    const child = spawn(
      process.execPath,
      [...NODE_FLAGS, "--import", clockShift, isOld ? oldBundle : bundle],
      {
        env: {
          ...process.env,
          [CONFIG_ENV_VAR]: JSON.stringify(config),
          CRASH_CLOCK_SHIFT_MS: String(CLOCK_SKEWS_MS[index % CLOCK_SKEWS_MS.length]),
          TZ: TIME_ZONES[index % TIME_ZONES.length],
        },
        stdio: ["ignore", output, output],
      },
    );
    closeSync(output);
    return child;
  }
}
