name: Release
on:
  push: { tags: ["v[0-9]*"] }
permissions: { contents: read }
jobs:
  ci:
    uses: ./.github/workflows/ci.yml
  packages:
    strategy:
      matrix: { runner: [ubuntu-24.04, ubuntu-24.04-arm] }
    runs-on: ${{ matrix.runner }}
    container: { image: "rust:1-bookworm", options: --privileged --init }
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - name: Compare the tag with the version and the changelog
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml && grep -xF "## ${GITHUB_REF_NAME#v}" CHANGELOG.md
      - uses: ./.github/actions/tools
      - run: scripts/release/package
        env: { DEBEMAIL: "${{ vars.DEBEMAIL }}" }
      - if: runner.arch == 'X64'
        run: scripts/book && tar -C target/book -czf "target/package/kvorum-${GITHUB_REF_NAME#v}-manual.tar.gz" html
      - name: Keep the npm launcher only once
        if: runner.arch != 'X64'
        run: rm "target/package/kvorum-${GITHUB_REF_NAME#v}.tgz"
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          if-no-files-found: error
          path: |
            target/package/*.deb
            target/package/*.tar.gz
            target/package/*.tgz
            target/package/*.whl
  draft:
    needs: [ci, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions: { contents: write }
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - run: docker build -f packaging/Dockerfile -t "kvorum:${GITHUB_REF_NAME#v}" .
      - run: docker build -f packaging/Dockerfile -t "kvorum-redis:${GITHUB_REF_NAME#v}" --target redis .
      - uses: actions/download-artifact@v4
        with: { pattern: packages-*, merge-multiple: true, path: files }
      - name: Create the draft
        env: { GH_TOKEN: "${{ github.token }}" }
        shell: bash
        run: |
          version=${GITHUB_REF_NAME#v}
          docker run --rm "kvorum:$version" --version
          docker save "kvorum:$version" "kvorum-redis:$version" | gzip > "files/kvorum-$version-image.tar.gz"
          (cd files && sha256sum kvorum* > SHA256SUMS)
          awk -v version="$version" '/^## / { wanted = $2 == version; next } wanted' CHANGELOG.md |
            sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" > notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Kvorum $version" --notes-file notes.md files/*
