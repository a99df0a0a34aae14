name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          # Tests compare the libraries with those of earlier releases.
          fetch-depth: 0
          persist-credentials: false
      # Go builds the real servers.
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - name: Make room for the build
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - run: rustup update stable
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/tikv-pitr/peers
            ~/.cache/tikv-pitr/rocksdb-*
          key: servers-${{ hashFiles('Cargo.lock', 'scripts/interop', 'scripts/rocksdb', 'tests/interop/**/go.sum') }}
          restore-keys: servers-
      - run: .ci/run
