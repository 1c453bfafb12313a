/** Import rules for src/, explained in docs/contributing/architecture.md. tools/ is only checked for cycles. */

/** The layers, from the bottom. A folder imports from its own layer and from those below. */
const LAYERS = [
  ["base"],
  ["db"],
  ["row", "schema", "define"],
  ["enqueue"],
  ["engine"],
  ["feature-admin"],
  ["features"],
  ["worker", "scheduler", "admin"],
  ["operator"],
  ["drain", "cli", "dashboard", "otel"],
  ["testing"],
];

/** Exceptions to the layer rule: the higher-layer modules that a folder may import. */
const UPWARD = {
  // These features add checks or CTEs to the insert statement.
  enqueue: ["features/(backlog|keep-key)/enqueue", "features/(debounce|keep-key)/sql"],
  engine: [
    // Every job passes through the batch code, and calling it through a hook would be slower.
    "features/batches/(define|sql)",
    // `step` is part of the handler context.
    "features/steps/(define|create-steps|process-emit-patch|watched-signal)",
  ],
  // `defineWorker` returns the app's full queue object.
  worker: ["create-queue"],
};

/** The source paths that may load each package at run time. Type-only imports are unrestricted. */
const PACKAGES = {
  "drizzle-orm": "(db|schema|cli)/|row/installed|features/results/status-of",
  zod: "define/|features/[^/]+/define",
  croner: "features/schedules/",
  "@opentelemetry/api": "otel/",
  pg: "cli/",
  esbuild: "cli/(loader|build)",
  "@vercel/nft": "cli/build",
  acorn: "cli/loader",
  "get-tsconfig": "cli/loader",
  "@exodus/bytes": "cli/",
  dotenv: "cli/project/env-files",
  "string-width": "cli/terminal/table",
  // The driver adapter loads postgres.js only if the app already uses it.
  postgres: "cli/|db/drivers/postgres-js",
};

/**
 * The source paths that may load `node:` modules. Enqueueing must work in runtimes without them.
 */
const ON_NODE = "(engine|worker|testing|cli)/|features/steps/";

/** The modules that contain SQL, or make the executor without which no statement can run. */
const STATEMENTS = [
  "db/(?!errors/|destination|table-names|drivers/max-pipeline)",
  "row/(?!types)",
  "engine/",
  "feature-admin/arguments",
  "(admin|operator|features)/.*sql",
];

const NPM = ["npm", "npm-dev", "npm-peer", "npm-optional", "npm-no-pkg", "npm-unknown"];
const AT_RUN_TIME = { dependencyTypesNot: ["type-only"] };
const inSource = (...paths) => `^src/(${paths.join("|")})`;
const forbid = (name, from, to) => ({ name, severity: "error", from, to });

const layerRules = LAYERS.slice(0, -1).flatMap((layer, index) => {
  const above = LAYERS.slice(index + 1).flat();
  return layer.map((folder) =>
    forbid(
      `${folder} imports no layer above it`,
      { path: inSource(`${folder}/`) },
      {
        path: inSource(...above.map((name) => `${name}/`), "index", "create-queue"),
        ...(UPWARD[folder] && { pathNot: inSource(...UPWARD[folder]) }),
      },
    ),
  );
});

const packageRules = Object.entries(PACKAGES).map(([name, loaders]) =>
  forbid(
    `${name} is not loaded here`,
    { path: "^src/", pathNot: inSource(loaders) },
    { path: `node_modules/${name}/`, ...AT_RUN_TIME },
  ),
);

module.exports = {
  forbidden: [
    forbid("no cycles", {}, { circular: true }),
    forbid("no orphans", { orphan: true, path: "^src/", pathNot: "\\.d\\.ts$" }, {}),
    forbid("errors.ts stands alone", { path: inSource("errors") }, { path: "." }),
    ...layerRules,
    ...packageRules,
    forbid(
      "of a feature, only admin.ts imports feature-admin",
      { path: inSource("features/"), pathNot: "/admin\\.ts$" },
      { path: inSource("feature-admin/") },
    ),
    forbid(
      "feature-admin has only what the features use",
      { path: inSource("admin/features") },
      { path: inSource("feature-admin/"), reachable: false },
    ),
    forbid(
      "admin has only what its entry point uses",
      { path: inSource("admin/index") },
      { path: inSource("admin/"), reachable: false },
    ),
    forbid(
      "only the dashboard and the command line import operator",
      { path: "^src/", pathNot: inSource("(operator|cli|dashboard)/") },
      { path: inSource("operator/") },
    ),
    forbid(
      "the dashboard and the command line leave statements to admin and operator",
      // `sql` prints statements for a migration, and has no database.
      { path: inSource("(cli|dashboard)/"), pathNot: inSource("cli/commands/sql") },
      { path: inSource(...STATEMENTS), ...AT_RUN_TIME },
    ),
    forbid(
      "no other package is loaded",
      { path: "^src/" },
      {
        dependencyTypes: NPM,
        pathNot: `node_modules/(${Object.keys(PACKAGES).join("|")})/`,
        ...AT_RUN_TIME,
      },
    ),
    forbid(
      "node modules are not loaded here",
      { path: "^src/", pathNot: inSource(ON_NODE) },
      { dependencyTypes: ["core"], ...AT_RUN_TIME },
    ),
    forbid(
      "a process that only enqueues loads no worker code",
      {
        path: inSource(
          "index",
          "create-queue",
          "(define|enqueue)/",
          "features/[^/]+/(define|enqueue)",
        ),
      },
      {
        path: inSource(
          "(engine|worker|schema|admin|feature-admin|operator)/",
          "features/[^/]+/(worker|admin)",
        ),
        ...AT_RUN_TIME,
      },
    ),
  ],
  options: {
    tsConfig: { fileName: "tsconfig.json" },
    tsPreCompilationDeps: true,
    exclude: { path: "^tools/(bench/peers/node_modules|site/(node_modules|dist))" },
    doNotFollow: { path: "node_modules" },
    enhancedResolveOptions: {
      exportsFields: ["exports"],
      conditionNames: ["import", "types", "default"],
    },
  },
};
