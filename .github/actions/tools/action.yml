name: Tools
description: >-
  Adds to the image golang:1.27-bookworm the package managers with which the make targets install all else (tools/deps.mk).

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        # The checkout belongs to the runner's user, and some tests run Git with a home directory of their own.
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        tools/apt-install.sh maven bzip2
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
