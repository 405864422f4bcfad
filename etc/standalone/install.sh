#!/bin/sh
# Installs or upgrades the standalone program of Pico on Linux:
#
#   sh install.sh https://downloads.example.com/pico
#
# The address is that of a directory with the archives and SHA256SUMS of a release. Root installs into /usr/local, and
# other users into ~/.local. A second argument names another directory.
set -eu

fail() { echo "install.sh: $*" >&2; exit 1; }

download() {
    if command -v curl >/dev/null; then
        curl --fail --silent --show-error --location --proto =https --output "$scratch/$1" "$address/$1"
    elif wget --version 2>/dev/null | grep -q '^GNU Wget'; then
        # wget cannot refuse redirects to plain HTTP, so its log is searched for them.
        wget --server-response --output-file="$scratch/log" --output-document="$scratch/$1" "$address/$1" &&
            ! grep -qiE '^ *location: *(http|ftp):' "$scratch/log"
    else
        fail "downloading needs curl or GNU wget, because BusyBox's wget may accept any certificate; install one of them"
    fi || fail "cannot download $address/$1 over HTTPS; check the address"
}

# A program keeps the files of the version with which it started.
remove_unused_versions() {
    for old in "$home"/runtime-*; do
        if [ "$old" != "$home/$runtime" ] && ! ls -l /proc/[0-9]*/exe 2>/dev/null | grep -qF "$old/"; then
            rm -rf "$old"
        fi
    done
}

# Nothing runs until the whole script has arrived.
main() {
    address=${1:-}
    address=${address%/}
    case $address in
        https://?*) ;;
        *) fail "give the HTTPS address of the release's directory, as in: sh install.sh https://example.com/pico" ;;
    esac
    case $(uname -sm) in
        "Linux x86_64") archive=pico-linux-amd64.tar.gz ;;
        "Linux aarch64") archive=pico-linux-arm64.tar.gz ;;
        *) fail "there is no standalone program for $(uname -sm); install Pico with pip instead" ;;
    esac
    [ -n "${2-default}" ] || fail "the second argument is empty; name a directory, or leave the argument out"
    if [ "$(id -u)" = 0 ]; then prefix=${2:-/usr/local}; else prefix=${2:-$HOME/.local}; fi
    umask 022
    mkdir -p "$prefix/bin" "$prefix/lib/pico"
    home=$(cd "$prefix/lib/pico" && pwd -P)
    if [ -e "$prefix/bin/pico" ] && [ "$(readlink -f "$prefix/bin/pico")" != "$home/pico" ]; then
        fail "$prefix/bin/pico belongs to another installation; remove that first"
    fi
    scratch=$(mktemp -d "$home/.download-XXXXXX")
    trap 'rm -rf "$scratch"' EXIT
    trap 'exit 1' HUP INT TERM

    download SHA256SUMS
    download "$archive"
    (cd "$scratch" && grep -q "^$(sha256sum <"$archive" | cut -c1-64)  $archive" SHA256SUMS) ||
        fail "$archive does not have the checksum in SHA256SUMS, so nothing was changed; try again"
    tar -xzf "$scratch/$archive" -C "$scratch" --no-same-owner
    version=$("$scratch/pico/pico" --version) ||
        fail "the program does not start here, so nothing was changed; it needs glibc 2.28 or later"

    runtime=$(basename "$scratch"/pico/runtime-*)
    [ -d "$home/$runtime" ] || mv "$scratch/pico/$runtime" "$home"
    sync "$home" --file-system 2>/dev/null || sync
    mv -f "$scratch/pico/python" "$scratch/pico/pico" "$home"
    ln -sfn "$home/pico" "$prefix/bin/pico"
    remove_unused_versions

    echo "installed $version as $prefix/bin/pico; running agents use it after their next restart"
    case :$PATH: in
        *":$prefix/bin:"*) ;;
        *) echo "add $prefix/bin to your PATH, or log in again if your system does that for you" ;;
    esac
}

main "$@"
