# Publishes a tagged version to npm, with provenance. See RELEASING.md.
# npm's trusted publisher settings name this file and the environment, so keep both names.
name: Publish

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  pack:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    outputs:
      artifact-id: ${{ steps.upload.outputs.artifact-id }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: "24"
          package-manager-cache: false
      - run: npm ci
      - run: npm run release:check -- "$GITHUB_REF_NAME"
      - run: npm pack
      - id: upload
        uses: actions/upload-artifact@v7
        with:
          name: package
          path: drizzle-queue-*.tgz
          if-no-files-found: error

  ci:
    needs: pack
    uses: ./.github/workflows/ci.yml

  release-checks:
    needs: pack
    uses: ./.github/workflows/release.yml

  # Only this job can publish, and it runs no code of the project or its dependencies.
  publish:
    needs: [pack, ci, release-checks]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: npm
    permissions:
      id-token: write
    steps:
      # Trusted publishing needs npm 11.5.1 or later, which Node 24 includes.
      - uses: actions/setup-node@v6
        with:
          node-version: "24"
          registry-url: https://registry.npmjs.org
          package-manager-cache: false
      # By id, because any job of this run could replace an artifact of the same name.
      - uses: actions/download-artifact@v8
        with:
          artifact-ids: ${{ needs.pack.outputs.artifact-id }}
          merge-multiple: true
      - run: npm publish ./drizzle-queue-*.tgz --provenance --access public
        env:
          # Set only for the first release, because npm cannot trust a workflow with a package that
          # does not exist yet. npm tries trusted publishing first.
          NODE_AUTH_TOKEN: ${{ secrets.NPM_TOKEN }}
