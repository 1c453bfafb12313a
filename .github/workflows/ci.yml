# Runs every part of `.ci/run full` on Linux.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/parts.yml
    with:
      script: .ci/run
      node-version: "20.19"
