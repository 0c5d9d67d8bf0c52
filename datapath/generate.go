package datapath

// clang is the compiler's version: another one makes other octets of the same program.
const clang = "14.0.6"

// TestObject compares the result.
//
//go:generate go tool -modfile=../tools/go.mod bpf2go -cc clang-14 -strip llvm-strip-14 -no-global-types -target bpfel -cflags "-O2 -Wall -Werror -mcpu=v2 -idirafter /usr/include/x86_64-linux-gnu -idirafter /usr/include/aarch64-linux-gnu" -type control -type question -type answer -type proof -type client -type exchange -type prefix -type address -type stranger -type outcome program bpf/tap.c
