import { connect } from "node:net";
import { promisify } from "node:util";

interface Upload {
  readonly isChunked: boolean;
  readonly connection: string;
}

export const UPLOADS: readonly Upload[] = [true, false].flatMap((isChunked) =>
  ["keep-alive", "close"].map((connection) => ({ isChunked, connection })),
);

export const TOO_LARGE_RESPONSE = /^HTTP.1.1 400 .*exceeds the size limit.*<.html>/s;

/** Posts a form of 50 MB as a browser does, which reads nothing until it has sent everything. */
export async function uploadThenRead(url: string, { isChunked, connection }: Upload) {
  const { host, hostname, origin, pathname, port } = new URL(url);
  const socket = connect(Number(port), hostname).on("error", () => undefined);
  const write = promisify((text: string, done: (error?: Error | null) => void) =>
    socket.write(text, done),
  );
  const part = "a".repeat(1_000_000);
  const length = isChunked ? "transfer-encoding: chunked" : `content-length: ${50 * part.length}`;
  try {
    await write(
      `POST ${pathname} HTTP/1.1\r\nhost: ${host}\r\norigin: ${origin}\r\nconnection: ${connection}\r\n${length}\r\n\r\n`,
    );
    for (let sent = 0; sent < 50; sent += 1)
      await write(isChunked ? `${part.length.toString(16)}\r\n${part}\r\n` : part);
    if (isChunked) await write("0\r\n\r\n");
    let response = "";
    for await (const chunk of socket) {
      response += String(chunk);
      if (response.includes("</html>")) break;
    }
    return response;
  } finally {
    socket.destroy();
  }
}
