# Searches for new failures (.github/CONTRIBUTING.md#hosted-ci).
name: Nightly

on:
  schedule: [{ cron: "23 2 * * *" }]
  workflow_dispatch:

permissions: { contents: read }

jobs:
  seeds:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/prepare
      - run: scripts/search 120
        timeout-minutes: 180
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: search, path: target/search, overwrite: true }

  fuzz:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/prepare
      # Each run continues with the corpus of the last one.
      - uses: actions/cache/restore@v5
        id: corpus
        with:
          path: target/fuzz/corpus
          key: fuzz-corpus-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: fuzz-corpus-
      - run: scripts/setup fuzz && scripts/fuzz 600
        timeout-minutes: 180
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: fuzz, path: target/fuzz/artifacts, overwrite: true }
      - uses: actions/cache/save@v5
        if: ${{ !cancelled() && steps.corpus.outcome == 'success' }}
        with:
          path: target/fuzz/corpus
          key: ${{ steps.corpus.outputs.cache-primary-key }}

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/prepare
      # Unlike scripts/check, this fails if the advisories cannot be fetched.
      - run: scripts/setup deny && cargo deny --locked check advisories
