name: Release checks

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  release:
    uses: ./.github/workflows/parts.yml
    with:
      script: .ci/release
      node-version: "26"

  # ci.yml runs these checks only on the oldest Node.
  ci:
    uses: ./.github/workflows/parts.yml
    with:
      script: .ci/run
      node-version: "26"
