# Finds out when a new version of Node, Drizzle, a driver or zod breaks the library.
name: Newest peers

on:
  schedule:
    - cron: "17 3 * * 4"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/parts.yml
    with:
      script: .ci/run
      node-version: latest
      newest-peers: true
