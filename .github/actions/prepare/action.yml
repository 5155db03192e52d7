name: Prepare the runner
description: Installs micromamba, Node, Python, Java and Rust, and frees disk space
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - uses: actions/setup-python@v5
      with:
        python-version-file: .python-version
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: 25
    - run: .ci/hosted prepare
      shell: bash
