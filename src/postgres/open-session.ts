import type { ConnectionRole } from "../instrumentation/instrumentation.js";
import { serverSession } from "../queries/server/shared-sessions.js";
import { withDeadline } from "../time/deadline.js";
import { timing } from "../time/timing.js";
import { type Driver, type DriverConnection, unpreparedOn } from "./drivers/driver.js";
import type { SessionCheck } from "./session-check.js";
import { sessionScript } from "./session-settings.js";

/** The same if the database may be asleep. Aurora holds a connection for about 15 s while it wakes up. */
export const WAKE_UP_MS = 30_000;

/** A connection that was made, and what is known of its session on the server. */
export interface Session {
  readonly link: DriverConnection;
  /** The number of the server's process. Undefined if the session is not ours alone. */
  readonly pid: number | undefined;
  /** Whether a pooler lends the session to others between two transactions. */
  readonly isShared: boolean;
}

export interface SessionOptions {
  readonly role: ConnectionRole;
  readonly driver: Driver;
  /** How long a statement may take, in milliseconds. */
  readonly deadlineMs: number;
  /**
   * Tells whether a session is ours alone. Undefined if the app has said that a pooler shares them.
   */
  readonly sessions: SessionCheck | undefined;
}

/**
 * Connects, and sets up the session for our statements if it is ours alone.
 *
 * @param timeoutMs How long connecting may take.
 * @param onLost Called when the connection is lost, also while it is being set up.
 * @throws when there is no connection: the error of its loss if it was lost, since later errors say
 * less.
 */
export async function openSession(
  options: SessionOptions,
  timeoutMs: number,
  onLost: (error: Error) => void,
): Promise<Session> {
  const { role, driver } = options;
  const applicationName = `drizzle-queue ${role}`;
  const fate: { lost?: Error } = {};
  const connecting = driver.connect({
    applicationName,
    timeoutMs,
    onLost: (error) => {
      fate.lost = error;
      onLost(error);
    },
  });
  let link: DriverConnection | undefined;
  try {
    link = await withDeadline(timeoutMs, `connecting (${role})`, connecting).catch(
      (error: unknown) => {
        // A connection that is made after the deadline must not stay open unused.
        connecting.then((late) => late.destroy()).catch(() => undefined);
        throw error;
      },
    );
    const session = await setUp(link, applicationName, options);
    // The connection may have been lost together with the last answer, and nothing would report
    // that again.
    if (fate.lost !== undefined) throw fate.lost;
    return session;
  } catch (error) {
    link?.destroy();
    throw fate.lost ?? error;
  }
}

/**
 * Finds out whose session it is. Sets it up only if it is ours alone: settings would reach other
 * users of a pooler.
 */
async function setUp(
  link: DriverConnection,
  applicationName: string,
  { driver, deadlineMs, sessions }: SessionOptions,
): Promise<Session> {
  if (!driver.hasOwnConnections) return { link, pid: undefined, isShared: false };
  const shared = { link, pid: undefined, isShared: true };
  if (sessions === undefined) return shared;
  const asking = serverSession(unpreparedOn(link));
  const session = await withDeadline(deadlineMs, "whose session it is", asking);
  // A pooler invents a process number. If it happens to be right, the session's name still is the
  // pooler's own.
  const isDirect = session.pid === link.toldPid && session.applicationName === applicationName;
  if (!isDirect && !(await sessions.isOurs(link))) return shared;
  if (link.setUpAsApp !== undefined)
    await withDeadline(timing.answerMs, "what the pool does on connect", link.setUpAsApp());
  const settings = link.script(sessionScript(applicationName, deadlineMs));
  await withDeadline(deadlineMs, "session settings", settings);
  return { link, pid: session.pid, isShared: false };
}
