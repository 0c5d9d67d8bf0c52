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
		if !ok || !slices.Contains(wallClock, sel.Sel.Name) {
			return true
		}
		x, plain := sel.X.(*ast.Ident)
		functions := []string{"Parse", "ParseInLocation", "Unix"} // other packages use these names too
		switch {
		case plain && x.Name == "time" && sel.Sel.Name == "Unix": // see above
			return true
		case sel.Sel.Name != "Unix" && slices.Contains(functions, sel.Sel.Name) && !(plain && x.Name == "time"):
			return true
		case plain && x.Name != "time" && importsPackage(f, x.Name):
			return true
		}
		if sel.Sel.Name == "Round" && ofDuration(sel.X) {
			return true
		}
		where = append(where, set.Position(call.Pos()).String()+": "+sel.Sel.Name)
		return true
	})
	return where
}

func importsPackage(f *ast.File, name string) bool {
	return slices.ContainsFunc(f.Imports, func(i *ast.ImportSpec) bool {
		path := strings.Trim(i.Path.Value, `"`)
		return i.Name != nil && i.Name.Name == name || path[strings.LastIndex(path, "/")+1:] == name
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
