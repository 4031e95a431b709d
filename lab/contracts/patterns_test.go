package contracts_test

import (
	"go/types"
	"path"
	"regexp"
	"strings"
	"testing"

	"mailraft/internal/structure"
	"mailraft/lab/internal/testname"
)

var (
	makeAssignment = regexp.MustCompile(`(?m)^(\w+) [:?]?= (.*)$`)
	makeVariable   = regexp.MustCompile(`\$\((\w+)\)`)

	patternFlag = regexp.MustCompile(`\s-(?:run|skip)[ =]['"]?([^\s'"]+)`)
	packageArg  = regexp.MustCompile(`\s(\./[\w./-]+)( -name)?`)
	bareName    = regexp.MustCompile(`\bTest[A-Z]\w*`)
	linkerFlag  = regexp.MustCompile(`-X \$module([\w/]+)\.(\w+)=`)
)

// TestRunPatterns checks every alternative of the -run and -skip patterns in CI,
// because "go test" succeeds when a pattern matches nothing.
func TestRunPatterns(t *testing.T) {
	scripts := map[string]string{"Makefile": expandMakefile(readFile(t, root+"Makefile"))}
	for _, file := range append(glob(t, root+".ci/*"), glob(t, root+".github/workflows/*")...) {
		scripts[strings.TrimPrefix(file, root)] = readFile(t, file)
	}

	for file, text := range scripts {
		for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", " ")) {
			patterns, packages := selectedTests(line)
			for _, pattern := range patterns {
				if err := testname.Check(root, pattern, packages...); err != nil {
					t.Errorf("%s: %v", file, err)
				}
			}
		}
	}
}

// selectedTests returns the test name patterns in a command, and the packages
// that they apply to.
func selectedTests(command string) (patterns, packages []string) {
	flags := patternFlag.FindAllStringSubmatch(command, -1)
	if flags == nil { // steps of .ci/run and values of HOSTTEST
		for _, name := range bareName.FindAllString(command, -1) {
			patterns = append(patterns, "^"+name+"$")
		}
		return patterns, []string{"lab/hosts"}
	}

	for _, m := range flags {
		if m[1] != "^$" { // the idiom for running only benchmarks or fuzzers
			patterns = append(patterns, m[1])
		}
	}
	for _, m := range packageArg.FindAllStringSubmatch(command, -1) {
		pkg := m[1]
		if strings.Contains(command, "go -C lab ") {
			pkg = path.Join("lab", pkg)
		}
		if m[2] != "" { // find(1) lists the packages
			pkg += "/..."
		}
		packages = append(packages, pkg)
	}
	return patterns, packages
}

// expandMakefile returns the recipes with their variables substituted. We can't
// use "make -n", which executes any line that calls $(MAKE).
func expandMakefile(text string) string {
	values := map[string]string{}
	expand := func(s string) string {
		return makeVariable.ReplaceAllStringFunc(s, func(reference string) string { return values[reference] })
	}
	for _, m := range makeAssignment.FindAllStringSubmatch(text, -1) {
		values["$("+m[1]+")"] = expand(m[2])
	}

	var recipes strings.Builder
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "\t") {
			recipes.WriteString(expand(line))
		}
	}
	return strings.ReplaceAll(recipes.String(), "$$", "$")
}

// The linker silently ignores -X for a variable that doesn't exist.
func TestVersionVariableExists(t *testing.T) {
	m := linkerFlag.FindStringSubmatch(readFile(t, root+"deploy/packaging/build.sh"))
	if m == nil {
		t.Fatal("build.sh has no -X flag")
	}
	if _, ok := loadSource(t).packages[structure.Module+m[1]].Scope().Lookup(m[2]).(*types.Var); !ok {
		t.Errorf("build.sh sets %s.%s, which isn't a variable", m[1], m[2])
	}
}
