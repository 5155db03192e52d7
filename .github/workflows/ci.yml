name: CI

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:
    inputs:
      arguments:
        description: The arguments of .ci/run
        type: string
        required: true

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.arguments && 350 || 120 }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - name: Run the checks
        run: xargs .ci/hosted root bash .ci/run <<<"$ARGUMENTS"
        env:
          ARGUMENTS: ${{ inputs.arguments }}
          # The fixtures of the released versions are not in the repository. See docs/testing.md.
          ALTAIR_COMPAT_FIXTURES: none
      - uses: actions/upload-artifact@v4
        if: failure() || cancelled()
        with:
          name: logs ${{ inputs.arguments }} ${{ github.run_attempt }}
          path: target/ci/*.log
          retention-days: 14
