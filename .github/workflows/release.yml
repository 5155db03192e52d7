name: Release

on:
  push:
    tags: ["v*"]
  # A manual run checks and builds everything, but publishes nothing.
  workflow_dispatch:

permissions:
  contents: read

concurrency: release-${{ github.ref }}

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: deploy/release/check-version.sh "$GITHUB_REF_NAME"
        if: github.ref_type == 'tag'

  check:
    needs: version
    uses: ./.github/workflows/ci.yml
    with:
      arguments: all

  build:
    needs: version
    strategy:
      matrix:
        include:
          - { architecture: x86_64, runner: ubuntu-24.04, command: just release }
          - { architecture: aarch64, runner: ubuntu-24.04-arm, command: deploy/release.sh native }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: .ci/hosted root bash .ci/tools "$PWD/target/tools" release
      - run: .ci/hosted root ${{ matrix.command }}
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ matrix.architecture }}
          path: target/release-[0-9]*/*
          if-no-files-found: error
          overwrite: true
          retention-days: 14

  # Only this job can write. It compiles nothing and uses only GitHub's own actions.
  publish:
    needs: [check, build]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write # the release and the tag of the Go module
      packages: write # the image and the chart
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          pattern: release-*
          path: target/parts
      - run: deploy/release/merge.sh target/parts/release-{x86_64,aarch64}/release-*
      - run: deploy/release/publish.sh
        env:
          ALTAIR_REGISTRY_USER: ${{ github.actor }}
          GH_TOKEN: ${{ github.token }}
