/** The import rule of src/: which room may import which beside errors.ts, and which npm package at run time. */
const rooms = {
  context: { rooms: [], npm: [] },
  instrumentation: { rooms: [], npm: [] },
  options: { rooms: [], npm: [] },
  time: { rooms: [], npm: [] },
  drizzle: { rooms: [], npm: ["drizzle-orm"] },
  tables: { rooms: ["options"], npm: [] },
  schema: { rooms: ["row", "tables"], npm: ["drizzle-orm"] },
  registry: { rooms: ["options"], npm: ["zod"] },
  row: { rooms: ["tables"], npm: [] },
  queries: { rooms: ["row", "drizzle", "tables"], npm: [] },
  logging: { rooms: ["instrumentation", "options", "time"], npm: [] },
  enqueue: {
    rooms: ["row", "queries", "registry", "drizzle", "tables", "instrumentation", "options"],
    npm: [],
  },
  answers: {
    rooms: [
      "context",
      "enqueue",
      "queries",
      "registry",
      "drizzle",
      "tables",
      "instrumentation",
      "options",
      "time",
    ],
    npm: [],
  },
  postgres: {
    rooms: ["context", "queries", "drizzle", "instrumentation", "time"],
    // Loaded only by the driver of an app whose database runs on it.
    npm: ["postgres"],
  },
  worker: {
    rooms: [
      "row",
      "context",
      "enqueue",
      "postgres",
      "queries",
      "registry",
      "drizzle",
      "tables",
      "instrumentation",
      "logging",
      "options",
      "time",
    ],
    npm: [],
  },
  scheduler: {
    rooms: [
      "context",
      "enqueue",
      "postgres",
      "queries",
      "registry",
      "drizzle",
      "tables",
      "instrumentation",
      "logging",
      "options",
      "time",
    ],
    npm: ["croner"],
  },
  drain: {
    rooms: [
      "context",
      "worker",
      "scheduler",
      "http",
      "postgres",
      "queries",
      "registry",
      "drizzle",
      "instrumentation",
      "logging",
      "options",
      "time",
    ],
    npm: [],
  },
  testing: {
    rooms: [
      "row",
      "drain",
      "worker",
      "enqueue",
      "postgres",
      "queries",
      "registry",
      "drizzle",
      "tables",
      "instrumentation",
      "options",
      "time",
    ],
    npm: [],
  },
  otel: { rooms: ["instrumentation", "options"], npm: ["@opentelemetry/api"] },
  admin: {
    rooms: ["enqueue", "scheduler", "registry", "queries", "row", "drizzle", "tables", "options"],
    npm: [],
  },
  // It compares what is there with the definitions.
  doctor: { rooms: ["admin", "queries", "drizzle", "tables", "schema"], npm: ["drizzle-orm"] },
  cli: {
    rooms: ["admin", "doctor", "queries", "drizzle", "tables", "schema"],
    npm: ["drizzle-orm", "pg", "postgres"],
  },
  http: { rooms: ["instrumentation", "options"], npm: [] },
  // It has no SQL.
  dashboard: {
    rooms: ["admin", "http", "drizzle", "tables", "instrumentation", "options"],
    npm: [],
  },
};

const npmTypes = ["npm", "npm-dev", "npm-peer", "npm-optional", "npm-no-pkg", "npm-unknown"];

/** What a room may import beside itself and errors.ts; npm packages may lend their types to all. */
const rulesOf = ([room, may]) => [
  {
    name: `${room}: rooms`,
    severity: "error",
    from: { path: `^src/${room}/` },
    to: {
      path: "^src/",
      pathNot: `^src/(errors\\.ts|(${[room, ...may.rooms].join("|")})/)`,
    },
  },
  {
    name: `${room}: npm`,
    severity: "error",
    from: { path: `^src/${room}/` },
    to: {
      dependencyTypes: npmTypes,
      dependencyTypesNot: ["type-only"],
      ...(may.npm.length > 0 && { pathNot: `node_modules/(${may.npm.join("|")})/` }),
    },
  },
];

module.exports = {
  forbidden: [
    { name: "no cycles", severity: "error", from: {}, to: { circular: true } },
    {
      name: "no orphans",
      severity: "error",
      from: { orphan: true, pathNot: "\\.d\\.ts$" },
      to: {},
    },
    {
      name: "errors and instrumentation stand alone",
      severity: "error",
      from: { path: "^src/errors\\.ts$" },
      to: { path: "." },
    },
    {
      name: "the front doors: no worker code",
      comment: "The web process imports these and must not pay for the worker.",
      severity: "error",
      from: { path: "^src/(index|create-queue)\\.ts$" },
      to: { path: "^src/(worker|postgres|schema)/", dependencyTypesNot: ["type-only"] },
    },
    {
      name: "node modules only in postgres, worker, testing and cli",
      severity: "error",
      from: { path: "^src/", pathNot: "^src/(postgres|worker|testing|cli)/" },
      to: { dependencyTypes: ["core"], dependencyTypesNot: ["type-only"] },
    },
    ...Object.entries(rooms).flatMap(rulesOf),
  ],
  options: {
    tsConfig: { fileName: "tsconfig.json" },
    tsPreCompilationDeps: true,
    doNotFollow: { path: "node_modules" },
    enhancedResolveOptions: {
      exportsFields: ["exports"],
      conditionNames: ["import", "types", "default"],
    },
  },
};
