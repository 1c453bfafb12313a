import process from "node:process";

type Pipe = { readonly _handle?: { setBlocking?(isBlocking: boolean): unknown } };

/**
 * A child that inherits a pipe, as esbuild does, makes it blocking for us too. If its reader then
 * stalls, a write freezes jobs, leases and signals. Node has no public way to restore its default.
 */
export function unblockPipes(): void {
  if (process.platform === "win32") return;
  for (const stream of [process.stdout, process.stderr])
    if (!stream.isTTY) (stream as Pipe)._handle?.setBlocking?.(false);
}
