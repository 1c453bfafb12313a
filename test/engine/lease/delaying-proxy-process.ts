import process from "node:process";
import { report } from "../../support/report.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";

const [url = "", roundTripMs] = process.argv.slice(2);
const proxy = await createTcpProxy(url);
process.on("SIGUSR2", () => proxy.delay(Number(roundTripMs) / 2));
report({ type: "listening", url: proxy.url });
