name: Prepare the runner
description: Gives a runner with Ubuntu 24.04 what the scripts expect. scripts/setup installs the rest.
runs:
  using: composite
  steps:
    - name: Install Rust
      shell: bash
      run: |
        rustup toolchain install 1.100 --profile minimal --component clippy,rustfmt --no-self-update
        rustup default 1.100
        echo CARGO_INCREMENTAL=0 >>"$GITHUB_ENV"

    - uses: actions/setup-node@v6
      with: { node-version: 26, package-manager-cache: false }

    - name: Adapt Ubuntu
      shell: bash
      run: |
        # GitHub promises only 14 GB of free disk.
        sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet
        # The tests of a full disk mount a tmpfs in a user namespace.
        sudo sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
        # One test imports the package list.
        sudo apt-get update -qq
        # Ubuntu packages browsers only as snaps. Runners for x86-64 have their own Chromium and
        # Firefox.
        sudo ln -sf firefox /usr/bin/firefox-esr
