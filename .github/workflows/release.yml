# Publishes the tag vVERSION or vVERSION-REBUILD: the packages as a release, the repositories on GitHub Pages, and the
# image and the chart on ghcr.io.
# docs/packaging.md lists the settings that it needs.
name: release

on:
  push:
    tags: ['v[0-9]*']

permissions:
  contents: read

concurrency: release

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: debian:12
      options: --privileged # buildah creates mount namespaces
    outputs:
      etcd: ${{ steps.etcd.outcome }}
    steps:
      - name: Install git and gpg
        run: |
          apt-get update
          apt-get upgrade -y # the packages bundle this system's libraries
          apt-get install -y --no-install-recommends ca-certificates git gnupg
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check the tag and the key
        env:
          HAS_KEY: ${{ secrets.SIGNING_KEY != '' }}
        run: |
          if ! [[ $GITHUB_REF_NAME =~ ^v([0-9.]+)(-[0-9]+)?$ ]] ||
            ! grep -qF "project(etcfs VERSION ${BASH_REMATCH[1]} " CMakeLists.txt; then
            echo "::error::The tag $GITHUB_REF_NAME differs from the version in CMakeLists.txt."
            exit 1
          fi
          if [ "$HAS_KEY" != true ]; then
            echo "::error::The secret SIGNING_KEY is not set."
            exit 1
          fi
      # Debian testing can move to an etcd that we do not accept yet, which must not hold back a fix of the packages.
      - name: Build the image and etcd's packages
        id: etcd
        continue-on-error: true
        run: |
          ./dev image --arch amd64,arm64 --version "${GITHUB_REF_NAME#v}"
          ./dev package etcd --arch amd64,arm64 --version "${GITHUB_REF_NAME#v}"
      - name: Build and sign the packages
        env:
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
        run: |
          GNUPGHOME=$(mktemp -d)
          export GNUPGHOME
          trap 'gpgconf --kill gpg-agent; rm -rf "$GNUPGHOME"' EXIT
          gpg --batch --import <<<"$SIGNING_KEY"
          unset SIGNING_KEY
          key=$(gpg --with-colons --list-secret-keys | awk -F: '$1 == "fpr" && !found++ { print $10 }')
          ./dev package deb rpm tarball proxmox repository --arch amd64,arm64 --version "${GITHUB_REF_NAME#v}" --key "$key"
      - name: Collect the libraries' sources and the chart
        run: |
          packaging/make-sources "dist/etcfs-${GITHUB_REF_NAME#v}-library-sources.tar" dist/etcfs_*.deb
          cp -r deploy/helm/etcfs dist/chart
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
          compression-level: 0
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
      - name: Push the image and the chart
        if: needs.build.outputs.etcd == 'success'
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sudo apt-get update
          sudo apt-get install -y skopeo
          version=${GITHUB_REF_NAME#v} image=ghcr.io/${GITHUB_REPOSITORY,,}
          skopeo login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          skopeo copy --all "oci-archive:etcfs-$version-oci.tar" "docker://$image:$version"
          sed -i "s|^  repository: localhost/etcfs.*|  repository: $image|" chart/values.yaml
          helm package chart --version "$version" --app-version "$version"
          helm registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          helm push "etcfs-$version.tgz" "oci://$image/charts"
      - uses: actions/upload-pages-artifact@v4
        with:
          path: repository
      - id: pages
        uses: actions/deploy-pages@v4
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "EtcFS ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)." \
            ./*.deb ./*.rpm ./*.tar.gz ./*-library-sources.tar SHA256SUMS SHA256SUMS.asc repository/etcfs.asc
      - name: Report what is missing
        if: needs.build.outputs.etcd != 'success'
        run: |
          echo "::error::The packages are published, but the image, the chart and etcfs-etcd are not."
          exit 1
