name: Prepare the runner
description: Installs micromamba, Node and Rust, and frees disk space
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - uses: actions/setup-node@v4
      with:
        node-version: 20
    - run: .ci/hosted prepare
      shell: bash
