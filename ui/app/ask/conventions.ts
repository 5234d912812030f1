// OpenTelemetry's semantic conventions, in their current and earlier names. In each list, the first attribute that a
// span has decides. The source is engine/base/src/conventions.rs, whose test compares the lists.

/** The host or the service that a client span calls. */
export const HOST_KEYS: string[] = [
  "server.address",
  "net.peer.name",
  "server.service.name",
  "service.peer.name",
  "peer.service",
  "http.host",
];
export const URL_KEYS: string[] = ["url.full", "http.url"];
export const DATABASE_KEYS: string[] = ["db.system.name", "db.system"];
export const PORT_KEYS: string[] = ["server.port", "net.peer.port"];
