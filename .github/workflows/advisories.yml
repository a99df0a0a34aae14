name: Advisories

on:
  schedule:
    - cron: "47 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install --no-self-update
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: scripts/lint --only advisories
