import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";

/** One connection through a relay. */
export interface Link {
  /** Whether the client has named itself as one of a worker's own connections. */
  isDedicated: boolean;
  /** Set this to discard everything from now on, so that neither side even sees the other close. */
  isSilent: boolean;
  close(): void;
}

/** Receives what a client has sent, and returns what the server gets. */
type Interceptor = (link: Link, data: Buffer) => Buffer;

/** A fixed loopback port that leads to the current primary, as a failover's host name does. */
export interface Relay {
  readonly port: number;
  readonly links: ReadonlySet<Link>;
  intercept(interceptor: Interceptor): void;
  /** Discards all data that this side sends, until `reset`. */
  mute(side: "client" | "server"): void;
  /** Closes every connection. New ones forward data in both directions. */
  reset(): void;
  close(): void;
}

export async function startRelay(getTargetPort: () => number): Promise<Relay> {
  const links = new Set<Link>();
  let mutedSide: "client" | "server" | undefined;
  let interceptor: Interceptor = (_, data) => data;
  const forward = (link: Link, side: "client" | "server", from: Socket, to: Socket): void => {
    from.on("data", (data: Buffer) => {
      if (link.isSilent || mutedSide === side) return;
      if (side === "client") link.isDedicated ||= data.includes("drizzle-queue ");
      to.write(side === "client" ? interceptor(link, data) : data);
    });
    from.on("error", () => {
      if (link.isSilent) return;
      if (to.connecting || to.writableEnded) to.destroy();
      else to.resetAndDestroy();
    });
    from.on("close", () => {
      if (to.closed) links.delete(link);
      if (!link.isSilent) to.end();
    });
  };
  const listener = createServer({ noDelay: true }, (client) => {
    const server = connect({ host: "127.0.0.1", port: getTargetPort(), noDelay: true });
    const close = (): void => {
      client.destroy();
      server.destroy();
    };
    const link: Link = { isDedicated: false, isSilent: false, close };
    links.add(link);
    forward(link, "client", client, server);
    forward(link, "server", server, client);
  });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  const reset = (): void => {
    for (const link of links) link.close();
    mutedSide = undefined;
  };
  return {
    port: (listener.address() as AddressInfo).port,
    links,
    intercept(next) {
      interceptor = next;
    },
    mute(side) {
      mutedSide = side;
    },
    reset,
    close() {
      listener.close();
      reset();
    },
  };
}
