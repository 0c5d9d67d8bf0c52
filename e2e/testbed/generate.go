//go:build linux

package testbed

// The objects are committed so that tests need no C compiler. TestObjects checks that they are
// current.
//
//go:generate -command bpf2go go tool -modfile=../../tools/go.mod bpf2go -cc clang-14 -strip llvm-strip-14 -target bpfel -tags linux -cflags "-O2 -Wall -Werror -mcpu=v2 -fno-strict-aliasing -idirafter /usr/include/x86_64-linux-gnu -idirafter /usr/include/aarch64-linux-gnu"
//go:generate bpf2go -no-global-types socket bpf/socket.c
//go:generate bpf2go -type mark -type identity -type egress -type location -type veth tc bpf/tc.c
