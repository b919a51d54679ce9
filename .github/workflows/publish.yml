name: Publish
# A maintainer has checked the draft, whose files are uploaded unchanged.
on:
  release: { types: [published] }
permissions: { contents: read }
env:
  GH_TOKEN: ${{ github.token }}
  GH_REPO: ${{ github.repository }}
jobs:
  pypi:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions: { contents: read, id-token: write }
    steps:
      - run: gh release download "$GITHUB_REF_NAME" --pattern '*.whl' --dir dist
      - uses: pypa/gh-action-pypi-publish@release/v1
  npm:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/setup-node@v4
        with: { node-version: 26, registry-url: "https://registry.npmjs.org" }
      - run: gh release download "$GITHUB_REF_NAME" --pattern '*.tgz'
      - name: Publish the programs, and then the launcher that depends on them
        env: { NODE_AUTH_TOKEN: "${{ secrets.NPM_TOKEN }}" }
        run: for package in ./kvorum-linux-*.tgz "./kvorum-${GITHUB_REF_NAME#v}.tgz"; do npm publish "$package"; done
  images:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions: { contents: read, packages: write }
    steps:
      - run: gh release download "$GITHUB_REF_NAME" --pattern '*-image.tar.gz' --output - | docker load
      - name: Push
        run: |
          echo "$GH_TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          for name in kvorum kvorum-redis; do
            image=$name:${GITHUB_REF_NAME#v}
            docker tag "$image" "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/$image"
            docker push "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/$image"
          done
