// Package testname checks "go test -run" patterns against the source, without
// compiling it. It ignores build tags.
package testname

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// Check returns an error for each "|"-separated alternative in pattern that
// doesn't match a test in packages. Package paths are relative to root and may
// end in "/...". Subtests aren't checked, and alternatives can't be nested in
// parentheses.
func Check(root, pattern string, packages ...string) error {
	var names []string
	for _, pkg := range packages {
		found, err := listTests(filepath.Join(root, pkg))
		if err != nil {
			return err
		}
		names = append(names, found...)
	}

	var errs []error
	for alternative := range strings.SplitSeq(pattern, "|") {
		topLevel, _, _ := strings.Cut(alternative, "/")
		re, err := regexp.Compile(topLevel)
		if err != nil {
			return err
		}
		if topLevel == "" || !slices.ContainsFunc(names, re.MatchString) {
			errs = append(errs, fmt.Errorf("%q matches no test in %s", alternative, packages))
		}
	}
	return errors.Join(errs...)
}

var declaration = regexp.MustCompile(`\nfunc (Test\w*)\(\w+ \*testing\.T\)`)

func listTests(pkg string) (names []string, err error) {
	dir, recursive := strings.CutSuffix(pkg, "/...")
	err = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && path != dir && !recursive:
			return fs.SkipDir
		case !strings.HasSuffix(path, "_test.go"):
			return nil
		}

		text, err := os.ReadFile(path)
		for _, m := range declaration.FindAllSubmatch(text, -1) {
			names = append(names, string(m[1]))
		}
		return err
	})
	return names, err
}
