# Runs the README's two commands on Windows. Publishing does not depend on it yet: see RELEASING.md.
name: Windows

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  windows:
    runs-on: windows-2025
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: "24"
          cache: npm
      # As in a fresh clone, the first command installs the dependencies.
      - run: npm run demo
      - run: npm test
        env:
          # Selects npm's PostgreSQL, because this runner's Docker cannot run Linux images.
          PG_MAJOR: "18"
