// Requests that open a database connection, in the shapes that OpenTelemetry's instrumentations record for Node.js's pg
// 8.23, mysql2 3.27 and ioredis 6.2, together with those of `net` and `dns`.

const INTERNAL = 1;
const CLIENT = 3;

const address = (port) => ({ "server.address": "localhost", "server.port": port });

/** `node` is the node of the service map that a span is a call to. */
function call(parent, name, system, port, error) {
  const attributes = { "db.system.name": system, ...address(port) };
  return { parent, name, kind: CLIENT, attributes, error, node: `localhost:${port}` };
}

function socket(parent, port, error) {
  return [
    { parent, name: "dns.lookup", kind: CLIENT, attributes: { "peer.ipv4": "127.0.0.1" } },
    { parent, name: "tcp.connect", kind: INTERNAL, attributes: address(port), error },
  ];
}

/** Each returns the spans below a request, which is span 0. */
export const DRIVERS = {
  // The server accepts the socket, and then rejects the connection.
  pg(isFailing) {
    const error = isFailing ? "sorry, too many clients already" : undefined;
    return [
      { ...call(0, "pg-pool.connect", "postgresql", 5432, error), node: undefined },
      call(1, "pg.connect", "postgresql", 5432, error),
      ...socket(2, 5432),
      ...(isFailing ? [] : [call(0, "pg.query:SELECT shop", "postgresql", 5432)]),
    ];
  },
  // The driver has no span for connecting, so only the socket shows that the server is down.
  mysql2(isFailing) {
    if (!isFailing) return [...socket(0, 3306), call(0, "SELECT", "mysql", 3306)];
    const [lookup, connect] = socket(0, 3306, "connect ECONNREFUSED 127.0.0.1:3306");
    return [lookup, { ...connect, node: "localhost:3306" }];
  },
  ioredis(isFailing) {
    const error = isFailing ? "WRONGPASS invalid username-password pair or user is disabled." : undefined;
    return [
      call(0, "connect", "redis", 6379),
      ...socket(0, 6379),
      call(0, "hello", "redis", 6379, error),
      ...(isFailing ? [] : [call(0, "get", "redis", 6379)]),
    ];
  },
};
