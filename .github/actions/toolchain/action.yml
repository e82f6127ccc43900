name: toolchain
description: Selects the compiler that .ci/toolchain pins, Python and Node.js for all later steps.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        toolchain="$(.ci/toolchain)"
        echo "RUSTUP_TOOLCHAIN=$toolchain" >>"$GITHUB_ENV"
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
      with:
        node-version: 26
        package-manager-cache: false
