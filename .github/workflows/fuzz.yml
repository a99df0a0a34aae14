name: Fuzz

on:
  schedule:
    - cron: "37 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install --no-self-update
      - run: make fuzz FUZZ_SECONDS=120
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: crashes
          path: |
            ~/.cache/tikv-pitr/target/fuzz/found/crashes
            ~/.cache/tikv-pitr/target/fuzz/found/*.txt
