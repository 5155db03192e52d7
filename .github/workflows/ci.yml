name: CI

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:
    inputs:
      arguments:
        description: The arguments of .ci/check
        type: string
        required: true

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.arguments && 350 || 150 }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The compatibility checks build the released versions from the history.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: actions/cache@v4
        if: inputs.arguments == '' || inputs.arguments == 'all'
        with:
          path: target/releases/altair-*
          key: released-brokers-${{ runner.arch }}-${{ hashFiles('cluster-test/releases', 'cluster-test/released-broker') }}
      - name: Run the checks
        run: xargs .ci/hosted root .ci/check <<<"$ARGUMENTS"
        env:
          ARGUMENTS: ${{ inputs.arguments || 'all' }}
      - uses: actions/upload-artifact@v4
        if: failure() || cancelled()
        with:
          name: logs ${{ inputs.arguments }} ${{ github.run_attempt }}
          path: target/ci/*/*.log
          retention-days: 14
