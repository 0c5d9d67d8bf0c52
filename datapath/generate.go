//go:build linux

package datapath

// The object is committed so that building needs no C compiler. TestObject checks that it is
// current.
//
//go:generate go tool -modfile=../tools/go.mod bpf2go -cc clang-14 -strip llvm-strip-14 -target bpfel -tags linux -cflags "-O2 -Wall -Werror -mcpu=v2 -fno-strict-aliasing -idirafter /usr/include/x86_64-linux-gnu -idirafter /usr/include/aarch64-linux-gnu" -type outcome -type counter -type quota -type event -type kind -type watch -type record -type limit -type mark -type snat -type early -type timer program bpf/datapath.c
