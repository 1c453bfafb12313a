# Runs each part of `.ci/run full` or `.ci/release` as a job of its own.
name: Parts

on:
  workflow_call:
    inputs:
      script:
        type: string
        required: true
      node-version:
        type: string
        required: true
      newest-peers:
        type: boolean
        default: false

permissions:
  contents: read

env:
  SCRIPT: ${{ inputs.script }}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          parts=$("$SCRIPT" --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  part:
    name: ${{ matrix.part }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: ${{ inputs.node-version }}
          cache: npm
      # Node 20 comes with npm 10, which ignores `allowScripts` in package.json.
      - if: startsWith(inputs.node-version, '20')
        run: npm install --global npm@11
      # The tests use it to install PostgreSQL and other versions of Node from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - id: peers
        if: inputs.newest-peers
        run: .ci/use-newest-peers
      # If a peer range excludes the latest version, the tests show whether it can be widened.
      - if: success() || steps.peers.outcome == 'failure'
        run: '"$SCRIPT" "$PART"'
        env:
          PART: ${{ matrix.part }}
