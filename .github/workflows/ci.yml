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

env:
  PITR_FAIL_ABSENT: "1"

# Together, these run the steps of .ci/run.
jobs:
  check:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: lint
            targets: lint libraries
          - name: test
            targets: test test-slow
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          # Tests compare the libraries with those of earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - name: Make room for the build
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.name }}
      - run: make --keep-going ${{ matrix.targets }}

  interop:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # These tests install packages, mount volumes and boot a system, so they need root on Debian 12.
    container:
      image: rust:1-bookworm
      options: --init --privileged
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    env:
      # The pods of the tests see only the root file system, and the home directory is a mount.
      PITR_VENV: /opt/pitr-venv
    steps:
      - name: Make room for the build
        run: find /unused -mindepth 2 -delete
      - run: apt-get update && apt-get install -y --no-install-recommends fuse3 iproute2 jq systemd-container zstd
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      # Git refuses to read the checkout of another user.
      - run: chown -R root "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: ./.github/actions/setup
        with:
          cache: interop
      - id: peers
        uses: actions/cache/restore@v4
        with:
          path: ~/.cache/tikv-pitr/peers
          key: peers-${{ hashFiles('scripts/interop', 'tests/interop/**/go.sum', 'tests/interop/**/*.go', 'tests/interop/**/package-lock.json') }}
          restore-keys: peers-
      # Saved before the tests, so that a failure does not discard the builds.
      - run: make setup interop-build
      - if: steps.peers.outputs.cache-hit != 'true'
        uses: actions/cache/save@v4
        with:
          path: ~/.cache/tikv-pitr/peers
          key: ${{ steps.peers.outputs.cache-primary-key }}
      - run: make interop
