name: Set up the build
description: Installs the toolchains and restores the caches of one job.

inputs:
  cache:
    description: The name of the job's cache.
    required: true

runs:
  using: composite
  steps:
    # The version in rust-toolchain.toml.
    - run: rustup toolchain install --no-self-update
      shell: bash
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    # The version in .python-version.
    - uses: actions/setup-python@v6
    # It provides the linters, some peers, and the oldest supported Rust.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - uses: actions/cache@v4
      with:
        path: ~/.cache/tikv-pitr/rocksdb-*
        key: rocksdb-${{ inputs.cache }}-${{ hashFiles('Cargo.lock', 'scripts/rocksdb') }}
        restore-keys: rocksdb-${{ inputs.cache }}-
    # Only the dependencies: all caches of a repository share 10 GB.
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
        cache-on-failure: true
    - run: echo "CARGO_TARGET_DIR=$GITHUB_WORKSPACE/target" >>"$GITHUB_ENV"
      shell: bash
