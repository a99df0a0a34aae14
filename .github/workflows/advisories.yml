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
      - run: rustup update stable
      - run: cargo install --locked cargo-deny
      # `make lint` works without a network, so it does not read the advisories.
      - run: cargo deny check advisories bans licenses sources
