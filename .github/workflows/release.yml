# Publishes a release when its tag is pushed. This workflow has never run: see RELEASING.md.
#
# The jobs that test and build can only read. Each job that publishes has the permissions for its own destination.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

concurrency: release

env:
  ADDRESS: github.com/${{ github.repository }}
  REGISTRY: ghcr.io/${{ github.repository }}
  TAG: ${{ github.ref_name }}
  PYPI_NAME: ${{ vars.PYPI_NAME }}
  NPM_NAME: ${{ vars.NPM_NAME }}

jobs:
  test:
    uses: ./.github/workflows/test.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: golang:1.27-bookworm # a rebuild needs the same dpkg and rpm
    # Any job of this run can replace an artifact under its name, so the jobs that publish fetch it by its id.
    outputs:
      artifact-id: ${{ steps.upload.outputs.artifact-id }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: make release-check
      - run: make vulncheck
      - run: make release
      - run: make release-libraries
      - id: upload
        uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist
          if-no-files-found: error

  # The site's generator is a third party's program, so it does not run beside the files of the release.
  build-site:
    needs: test # the site is deployed by the name of its artifact, which a running test could replace
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: make site
      - uses: actions/upload-pages-artifact@v5
        with:
          path: bin/site
          retention-days: 30 # as long as a failed job can be run again; the default is 1

  image:
    needs: [test, build, build-site]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
      packages: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/download-artifact@v8
        with:
          artifact-ids: ${{ needs.build.outputs.artifact-id }}
          path: dist
      - id: image
        run: make publish-image
        env:
          REGISTRY_USER: ${{ github.actor }}
          REGISTRY_TOKEN: ${{ github.token }}
      - uses: actions/attest@v4
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
          push-to-registry: true
          create-storage-record: false
      - id: chart
        run: make publish-chart
      - uses: actions/attest@v4
        with:
          subject-name: ${{ steps.chart.outputs.name }}
          subject-digest: ${{ steps.chart.outputs.digest }}
          push-to-registry: true
          create-storage-record: false

  files:
    needs: [build, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@v7 # keeps its credentials, for the modules' tags
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/download-artifact@v8
        with:
          artifact-ids: ${{ needs.build.outputs.artifact-id }}
          path: dist
      - uses: actions/attest@v4
        with:
          subject-checksums: dist/SHA256SUMS
      - run: make publish-modules
      - run: make publish-files
        env:
          GH_TOKEN: ${{ github.token }}

  pypi:
    if: vars.PYPI_NAME != ''
    needs: [build, files]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          artifact-ids: ${{ needs.build.outputs.artifact-id }}
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1 # it also signs
        with:
          packages-dir: dist/pypi

  npm:
    if: vars.NPM_NAME != ''
    needs: [build, files]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: npm
    permissions:
      contents: read
      id-token: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/download-artifact@v8
        with:
          artifact-ids: ${{ needs.build.outputs.artifact-id }}
          path: dist
      - run: make publish-npm
        env:
          NPM_CONFIG_PROVENANCE: true

  site:
    needs: files
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@v5
