//go:build linux

package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// wallClock lists the functions and methods of package time that drop the monotonic
// clock reading. The function time.Unix is allowed, for deadlines in the past. Truncate
// is omitted because dns.Msg has a method of that name.
var wallClock = []string{
	"Unix", "UnixNano", "UnixMilli", "UnixMicro", "Date", "AddDate", "Parse", "ParseInLocation",
	"Local", "UTC", "In", "Round", "YearDay", "Clock", "Hour", "Minute", "Second", "Nanosecond",
}

// A step of the system clock must not affect TTLs or timeouts. The clock cannot be set
// for a single process, so this test checks the source instead.
func TestNoWallClock(t *testing.T) {
	for _, dir := range []string{"../../resolver", "../../ctguard", "../../iptables", "../../datapath", "../../internal/dnswire", "../../internal/kube", "../../internal/config", "../../internal/agent", "../../internal/intercept", "../../internal/admin/traffic"} {
		err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			if strings.HasPrefix(d.Name(), ".") { // such as an editor's lock file, which the go command also ignores
				return nil
			}
			for _, where := range readsWallClock(t, path) {
				t.Errorf("%s: drops the monotonic clock reading", where)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

// readsWallClock returns the positions in a file that call one of wallClock.
func readsWallClock(t *testing.T, path string) (where []string) {
	t.Helper()
	set := token.NewFileSet()
	f, err := parser.ParseFile(set, path, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(f, func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		sel, ok := call.Fun.(*ast.SelectorExpr)
		if ok && isWallClock(f, sel) {
			where = append(where, set.Position(call.Pos()).String()+": "+sel.Sel.Name)
		}
		return true
	})
	return where
}

// isWallClock reports whether the function or method sel is one of wallClock, as far as the syntax
// shows.
func isWallClock(f *ast.File, sel *ast.SelectorExpr) bool {
	name := sel.Sel.Name
	x, isIdent := sel.X.(*ast.Ident)
	switch {
	case !slices.Contains(wallClock, name):
		return false
	case isIdent && x.Name == "time":
		return name != "Unix"
	case isIdent && importsPackage(f, x.Name):
		return false
	case name == "Parse", name == "ParseInLocation": // not methods of time.Time
		return false
	case name == "Round":
		return !ofDuration(sel.X)
	default:
		return true
	}
}

func importsPackage(f *ast.File, name string) bool {
	return slices.ContainsFunc(f.Imports, func(i *ast.ImportSpec) bool {
		path := strings.Trim(i.Path.Value, `"`)
		renamed := i.Name != nil && i.Name.Name == name
		return renamed || path[strings.LastIndex(path, "/")+1:] == name
	})
}

// ofDuration reports whether an expression is syntactically a time.Duration.
func ofDuration(x ast.Expr) bool {
	call, ok := x.(*ast.CallExpr)
	if !ok {
		return false
	}
	sel, ok := call.Fun.(*ast.SelectorExpr)
	return ok && slices.Contains([]string{"Since", "Until", "Sub", "Duration"}, sel.Sel.Name)
}

// This is the positive control for TestNoWallClock.
func TestWallClockIsFound(t *testing.T) {
	if len(readsWallClock(t, writeFile(t, "x.go", "package x; var t = time.Now().UnixNano()"))) == 0 {
		t.Error("UnixNano was not detected")
	}
}
