import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import type { TestContext } from "node:test";
import { NODES } from "./support.js";

/** Forwards connections to the first node while it is up. */
export async function proxy(t: TestContext, host = "127.0.0.1") {
  const sockets = new Set<Socket>();
  let isUp = true;
  let awaited: { text: string; act: (client: Socket) => void } | undefined;
  const server = createServer((client) => {
    if (!isUp) return void client.destroy();
    const node = connect(Number(NODES[0]?.split(":")[1]), "127.0.0.1");
    for (const socket of [client, node]) sockets.add(socket.on("error", () => {}));
    client.pipe(node).pipe(client);
    client.on("data", (bytes) => {
      if (!awaited || !bytes.includes(awaited.text)) return;
      const { act } = awaited;
      awaited = undefined;
      node.unpipe(client);
      node.once("data", () => act(client)).resume();
    });
  }).unref();
  await once(server.listen(0, host), "listening");
  const setUp = (up: boolean) => {
    isUp = up;
    if (!up) for (const socket of sockets) socket.destroy();
  };
  /** Forwards the next request with this text. Its connection then drops the node's bytes, and `act` runs at the first. */
  const replaceReply = (text: string, act: (client: Socket) => void) => {
    awaited = { text, act };
  };
  // A stray connection, as `Node.close` describes it, would keep this process alive through the proxy's sockets.
  t.after(() => {
    setUp(false);
    server.close();
  });
  return { address: `${host}:${(server.address() as AddressInfo).port}`, setUp, replaceReply };
}
