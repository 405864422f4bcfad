#!/bin/sh
# Installs or upgrades the standalone program of Pico on Linux:
#
#   sh install.sh https://downloads.example.com/pico
#   sh install.sh dist
#
# The address or the local folder has the archives and SHA256SUMS of a release. Root installs into /usr/local, and
# other users into ~/.local. A second argument names another directory.
#
# The install command runs this script in a directory with the files "headers" and perhaps "ca.pem", and
# with the invitation on standard input. The script then creates or repairs the installation for that fleet, in
# /opt/pico-fleets or ~/.local/lib/pico-fleets, and starts its service:
#
#   sh install.sh --join ADDRESS CHECKSUM_OF_RELEASE_JSON [FLAGS_OF_THE_AGENT...]
set -eu

fail() { echo "install.sh: $*" >&2; exit 1; }

download() {
    if [ "${address#https://}" = "$address" ]; then
        cat -- "$address/$1" >"$scratch/$1" || fail "cannot read $address/$1; name the folder that 'make standalone' has written"
    elif command -v curl >/dev/null; then
        curl --fail --silent --show-error --location --proto =https --output "$scratch/$1" "$address/$1"
    elif wget --version 2>/dev/null | grep -q '^GNU Wget'; then
        # wget cannot refuse redirects to plain HTTP, so its log is searched for them.
        wget --server-response --output-file="$scratch/log" --output-document="$scratch/$1" "$address/$1" &&
            ! grep -qiE '^ *location: *(http|ftp):' "$scratch/log"
    else
        fail "downloading needs curl or GNU wget, because BusyBox's wget may accept any certificate; install one of them"
    fi || fail "cannot download $address/$1 over HTTPS; check the address"
}

# Each attempt continues where the one before has ended. Before 7.67, curl does not wait for a busy node by itself.
download_from_node() {
    if [ -f ca.pem ]; then set -- "$1" --cacert ca.pem; fi
    name=$1 failures=0 waits=0
    shift
    until status=$(curl --fail --silent --show-error --globoff --retry 5 --speed-time 120 --continue-at - \
        --header @headers "$@" --write-out '%{http_code}' --output "$scratch/$name" "$address/$name"); do
        if [ "$status" = 429 ] && [ $((waits = waits + 1)) -lt 40 ]; then
            sleep 15
        elif [ $((failures = failures + 1)) -ge 5 ]; then
            fail "cannot download $address/$name, so nothing was changed; run the command again"
        fi
    done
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

# Downloads and unpacks the program from the address or folder $1, into a scratch directory in $2.
fetch_program() {
    address=${1%/} parent=$2
    case $(uname -sm) in
        "Linux x86_64") archive=pico-linux-amd64.tar.gz ;;
        "Linux aarch64") archive=pico-linux-arm64.tar.gz ;;
        *) fail "there is no standalone program for $(uname -sm); install Pico with pip instead" ;;
    esac
    mkdir -p "$parent"
    scratch=$(mktemp -d "$parent/.download-XXXXXX")
    trap 'rm -rf "$scratch"; rmdir "$parent" 2>/dev/null || :' EXIT
    trap 'exit 1' HUP INT PIPE TERM

    if [ -n "$pinned" ]; then
        download_from_node release.json
        download_from_node "$archive"
        { [ "$(checksum_of release.json)" = "$pinned" ] && grep -qF "\"$(checksum_of "$archive")\"" "$scratch/release.json"; } ||
            fail "the download has the wrong checksum, so nothing was changed; ask for a new install command"
    else
        download SHA256SUMS
        download "$archive"
        grep -q "^$(checksum_of "$archive")  $archive" "$scratch/SHA256SUMS" ||
            fail "$archive does not have the checksum in SHA256SUMS, so nothing was changed; try again"
    fi
    tar -xzf "$scratch/$archive" -C "$scratch" --no-same-owner
    version=$("$scratch/pico/pico" --version) ||
        fail "the program does not start here, so nothing was changed; it needs glibc 2.28 or later"
}

# Moves the program into $home.
place_program() {
    runtime=$(basename "$scratch"/pico/runtime-*)
    if [ -d "$home/$runtime" ] && ! diff -qr "$home/$runtime" "$scratch/pico/$runtime" >/dev/null 2>&1; then
        mv "$home/$runtime" "$scratch/damaged"
    fi
    [ -d "$home/$runtime" ] || mv "$scratch/pico/$runtime" "$home"
    sync "$home" --file-system 2>/dev/null || sync
    mv -f "$scratch/pico/python" "$scratch/pico/pico" "$home"
    remove_unused_versions
}

# The parent process of a node of 0.4.0 or earlier cannot replace itself; see pico/runtime/former_parent.py.
mention_former_parents() {
    for process in /proc/[0-9]*; do
        program=$(readlink "$process/exe" 2>/dev/null) || continue
        case $program in "$home"/runtime-*) ;; *) continue ;; esac
        grep -qs '^ *number = os.memfd_create' "${program%/bin/*}/pico-packages/pico/node/parent/run.py" || continue
        tr '\0' '\n' <"$process/environ" | grep -q '^_PICO_PARENT=' || continue
        echo "The node with the process ID ${process#/proc/} was started with version 0.4.0 or earlier."
        echo "'pico reload' upgrades it without losing a short request, but waits for its long connections, and closes"
        echo "them after the grace period. Afterwards, restart it once, at a time that suits you. Until you have done so,"
        echo "going back to 0.4.0 makes the node crash. If it runs as a service:"
        echo "  sudo systemctl restart pico-server"
    done
}

install_program() {
    [ -n "${2-default}" ] || fail "the second argument is empty; name a directory, or leave the argument out"
    if [ "$(id -u)" = 0 ]; then prefix=${2:-/usr/local}; else prefix=${2:-$HOME/.local}; fi
    mkdir -p "$prefix/bin" "$prefix/lib/pico"
    home=$(cd "$prefix/lib/pico" && pwd -P)
    # The script that stands for the installations of fleets gives way, because this program manages them too.
    if [ -e "$prefix/bin/pico" ] && [ "$(readlink -f "$prefix/bin/pico")" != "$home/pico" ] &&
        ! grep -q '^for pico in .*_PICO_ANY_FLEET' "$prefix/bin/pico"; then
        fail "$prefix/bin/pico belongs to another installation; remove that first"
    fi
    fetch_program "$1" "$home"
    place_program
    ln -sfn "$home/pico" "$prefix/bin/pico"
    echo "installed $version as $prefix/bin/pico; any running agents use it after their next restart"
    mention_former_parents
    case :$PATH: in
        *":$prefix/bin:"*) ;;
        *) echo "add $prefix/bin to your PATH, or log in again if your system does that for you" ;;
    esac
}

join_fleet() {
    [ $# -ge 2 ] && [ -n "$2" ] || fail "--join needs an address and a checksum; paste the whole line"
    invitation=$(cat)
    pinned=$2
    # Files keep the SELinux label of the directory in which they were unpacked, and /tmp may be mounted with noexec.
    if [ "$(id -u)" = 0 ]; then fetch_program "$1" /opt/pico-fleets; else fetch_program "$1" "$HOME/.local/lib/pico-fleets"; fi
    shift 2
    cd /
    chmod 755 "$scratch"  # The agent's account runs this copy to join.
    home=$(printf '%s\n' "$invitation" | "$scratch/pico/pico" service prepare "$@")
    mkdir -p "$home"
    place_program
    "$home/pico" service activate "$home"
}

# Nothing runs until the whole script has arrived.
main() {
    pinned=
    umask 022
    case ${1:-} in
        --join) shift && join_fleet "$@" ;;
        https://?*) install_program "$@" ;;
        *)
            [ -d "${1:-}" ] ||
                fail "give the HTTPS address or the folder of a release, as in: sh install.sh https://example.com/pico"
            install_program "$@"
            ;;
    esac
}

main "$@"
