name: Soak

on:
  schedule:
    - cron: "17 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          # Tests compare the libraries with those of earlier releases.
          fetch-depth: 0
          persist-credentials: false
      # Go builds the real servers.
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-python@v6
      - name: Make room for the build
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - run: rustup toolchain install --no-self-update
      - run: make soak
