# Builds the binaries and Debian packages of a tag, and attaches them to the run. It publishes nothing.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  dist:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the version comes from the tags
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false # a release is built from the source alone
      - run: scripts/ci/setup nfpm
      - run: make dist
      - uses: actions/upload-artifact@v5
        with:
          name: wayside-${{ github.ref_name }}
          path: dist/
          if-no-files-found: error
