# Tests and builds a tagged version, pushes its image, and drafts its release
# (.github/CONTRIBUTING.md#release).
name: Release

on:
  push: { tags: ["v[0-9]*"] }

permissions: { contents: read }

jobs:
  gate:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        # The upgrade test builds the previous release from its commit.
        with: { persist-credentials: false, fetch-depth: 0 }
      - uses: ./.github/actions/prepare
      - name: Check that the tag names the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: scripts/test release
        timeout-minutes: 180
      - uses: actions/upload-artifact@v7
        with: { name: site, path: target/site, if-no-files-found: error, overwrite: true }
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: test-logs, path: target/test-logs, overwrite: true }

  build:
    needs: gate
    strategy:
      matrix:
        include:
          - { processor: x86_64, runner: ubuntu-24.04 }
          - { processor: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/prepare
      - run: scripts/release --out target/files
      - run: scripts/release-test target/files debian:bullseye-slim
      - uses: actions/upload-artifact@v7
        with:
          name: files-${{ matrix.processor }}
          path: target/files
          if-no-files-found: error
          overwrite: true

  # Only this job may write. It runs no code of Shoal or its dependencies.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions: { contents: write, packages: write }
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v8
        with: { pattern: files-* }

      - name: Collect the files
        run: |
          mkdir files
          # Both builds have the crates and the clients. The later copy stays.
          for processor in aarch64 x86_64; do
            (cd "files-$processor" && sha256sum --check SHA256SUMS)
            cp "files-$processor"/shoal* files
          done
          cd files
          sha256sum shoal* >SHA256SUMS

      - name: Push one image for both processors
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GH_REPO,,}:$version
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for processor in aarch64 x86_64; do
            docker load --input "files/shoal-$version-$processor-image.tar.gz"
            docker tag "shoal:$version" "$image-$processor"
            docker push "$image-$processor"
          done
          docker buildx imagetools create --tag "$image" "$image"-{aarch64,x86_64}
          echo "IMAGE=$image" >>"$GITHUB_ENV"

      - name: Draft the release
        run: |
          gh release create "$GITHUB_REF_NAME" files/* --draft --verify-tag --title "Shoal ${GITHUB_REF_NAME#v}" \
            --notes "The image for x86-64 and ARM64 is \`$IMAGE\`."
