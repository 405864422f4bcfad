#!/bin/sh
# Installs or upgrades the standalone program of Pico on Linux:
#
#   sh install.sh https://downloads.example.com/pico
#
# The address is that of a directory with the archives and SHA256SUMS of a release. Root installs into /usr/local, and
# other users into ~/.local. A second argument names another directory.
#
# The line from "pico fleet invite" runs this script in a directory with the files "headers" and perhaps "ca.pem", and
# with the invitation on standard input. The script then also joins the fleet, and starts the service:
#
#   sh install.sh --join ADDRESS CHECKSUM_OF_RELEASE_JSON [FLAGS_OF_THE_AGENT...]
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

# Each attempt continues where the one before has ended. A busy node asks curl to wait.
download_from_node() {
    if [ -f ca.pem ]; then set -- "$1" --cacert ca.pem; fi
    name=$1
    shift
    for _ in 1 2 3 4 5; do
        curl --fail --silent --show-error --globoff --retry 5 --speed-time 120 --continue-at - --header @headers "$@" \
            --output "$scratch/$name" "$address/$name" && return
    done
    fail "cannot download $address/$name, so nothing was changed; paste the line again"
}

checksum_of() { sha256sum <"$scratch/$1" | cut -c1-64; }

# A program keeps the files of the version with which it started.
remove_unused_versions() {
    for old in "$home"/runtime-*; do
        if [ "$old" != "$home/$runtime" ] && ! ls -l /proc/[0-9]*/exe 2>/dev/null | grep -qF "$old/"; then
            rm -rf "$old"
        fi
    done
}

install_program() {
    address=${1%/}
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

    if [ -n "$pinned" ]; then
        download_from_node release.json
        download_from_node "$archive"
        { [ "$(checksum_of release.json)" = "$pinned" ] && grep -qF "\"$(checksum_of "$archive")\"" "$scratch/release.json"; } ||
            fail "the download does not have the checksum in the line, so nothing was changed; ask for a new line"
    else
        download SHA256SUMS
        download "$archive"
        grep -q "^$(checksum_of "$archive")  $archive" "$scratch/SHA256SUMS" ||
            fail "$archive does not have the checksum in SHA256SUMS, so nothing was changed; try again"
    fi
    tar -xzf "$scratch/$archive" -C "$scratch" --no-same-owner
    version=$("$scratch/pico/pico" --version) ||
        fail "the program does not start here, so nothing was changed; it needs glibc 2.28 or later"

    runtime=$(basename "$scratch"/pico/runtime-*)
    if [ -d "$home/$runtime" ] && ! diff -qr "$home/$runtime" "$scratch/pico/$runtime" >/dev/null 2>&1; then
        mv "$home/$runtime" "$scratch/damaged"
    fi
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

join_fleet() {
    [ $# -ge 2 ] && [ -n "$2" ] || fail "--join needs an address and a checksum; paste the whole line"
    invitation=$(cat)
    pinned=$2
    install_program "$1"
    shift 2
    cd /
    printf '%s\n' "$invitation" | "$prefix/bin/pico" join -
    "$prefix/bin/pico" service install agent managed "$@"
}

# Nothing runs until the whole script has arrived.
main() {
    pinned=
    case ${1:-} in
        --join) shift && join_fleet "$@" ;;
        https://?*) install_program "$@" ;;
        *) fail "give the HTTPS address of the release's directory, as in: sh install.sh https://example.com/pico" ;;
    esac
}

main "$@"
