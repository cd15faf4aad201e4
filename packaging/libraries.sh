# shellcheck shell=bash
# Functions that find the shared libraries of programs and copy their licences.

# copy_licences DIRECTORY PACKAGE...
copy_licences() {
  local package
  for package in "${@:2}"; do
    install -Dm644 "/usr/share/doc/$package/copyright" "$1/$package.txt"
    dpkg-query -W -f='${Package}: source package ${source:Package} ${source:Version}\n' "$package" >>"$1/SOURCES"
  done
}

# Header-only libraries are compiled into the programs.
copy_header_licences() { copy_licences "$1" libcli11-dev nlohmann-json3-dev; }

# Prints the shared libraries of the given programs, including glibc and its loader.
libraries_of() {
  local found libc
  found=$(ldd "$@" | sed -nE 's/^\t(.* => )?(\/.*) \(0x.*/\2/p' | sort -u)
  libc=$(grep '/libc\.so' <<<"$found")
  # The host's NSS modules link to these parts of glibc, which must match the bundled libc.
  printf '%s\n' "$found" "${libc%/*}"/lib{pthread.so.0,dl.so.2,rt.so.1,resolv.so.2} | sort -u
}

packages_of() {
  # dpkg lists a library under either /lib or /usr/lib.
  readlink -f "$@" | sed -E 's/^(\/usr)?/*/' | xargs -d '\n' dpkg-query -S | cut -d: -f1 | sort -u
}
