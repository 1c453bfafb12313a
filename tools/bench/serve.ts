import process from "node:process";

/** An object whose methods can be called from another process. */
export type Methods<Rpc> = Record<keyof Rpc, (argument: never) => Promise<unknown>>;

/** Answers the parent process's calls, and exits when the parent does. */
export function serve<Rpc extends Methods<Rpc>>(calls: Rpc): void {
  process.on(
    "message",
    ({ id, name, argument }: { id: number; name: keyof Rpc; argument: never }) => {
      calls[name](argument).then(
        (value) => process.send?.({ id, value }),
        (error: unknown) => process.send?.({ id, error: String((error as Error).stack ?? error) }),
      );
    },
  );
  process.once("disconnect", () => process.exit());
  process.send?.({ event: "ready" });
}
