// Command licenses prints the license notices that ship in mailraft's
// distribution packages. After mailraft's own license, it lists every module
// linked into mailraft, followed by the full text of their license files.
//
// It fails if a module has no recognized license. Run it from the source tree.
package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"mailraft/lab/internal/build"
)

func main() {
	modules, err := listModules("./cmd/mailraft")
	if err == nil {
		err = writeOwnLicense(os.Stdout)
	}
	if err == nil {
		err = write(os.Stdout, modules)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "licenses:", err)
		os.Exit(1)
	}
}

// writeOwnLicense writes mailraft's LICENSE file to w, or says that there is none.
func writeOwnLicense(w io.Writer) error {
	root, err := build.Root()
	if err != nil {
		return err
	}
	text, err := os.ReadFile(filepath.Join(root, "LICENSE"))
	if errors.Is(err, fs.ErrNotExist) {
		text, err = []byte("No license has been chosen for mailraft itself yet.\n"), nil
	}
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(w, "%s\n", text)
	return err
}

// module is a Go module and the license files that cover its linked packages.
type module struct {
	name  string // module path and version
	files map[string]string
}

// linkedPackage holds the fields we need from "go list -json".
type linkedPackage struct {
	Dir    string
	Module *struct {
		Path, Version, Dir string
		Main               bool
	}
}

// listModules returns the modules that program depends on, sorted by name. It
// covers every architecture we ship, and treats the standard library as a
// module.
func listModules(program string) ([]module, error) {
	goRoot, err := exec.Command("go", "env", "GOVERSION", "GOROOT").Output()
	if err != nil {
		return nil, fmt.Errorf("find Go: %w", err)
	}
	version, root, _ := strings.Cut(strings.TrimSpace(string(goRoot)), "\n")
	found := map[string]module{"": {"Go standard library " + version, map[string]string{}}}
	if err := readLicenses(found[""].files, root); err != nil {
		return nil, err
	}
	source, err := build.Root()
	if err != nil {
		return nil, err
	}
	for _, arch := range []string{"amd64", "arm64"} {
		list := exec.Command("go", "-C", source, "list", "-deps", "-json=Dir,Module", program)
		list.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH="+arch)
		list.Stderr = os.Stderr
		out, err := list.Output()
		if err != nil {
			return nil, fmt.Errorf("list dependencies of %s: %w", program, err)
		}
		for packages := json.NewDecoder(strings.NewReader(string(out))); ; {
			var p linkedPackage
			if err := packages.Decode(&p); errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				return nil, err
			}
			if p.Module == nil || p.Module.Main {
				continue
			}
			m, ok := found[p.Module.Path]
			if !ok {
				m = module{p.Module.Path + " " + p.Module.Version, map[string]string{}}
				found[p.Module.Path] = m
			}
			for dir := p.Dir; strings.HasPrefix(dir, p.Module.Dir); dir = filepath.Dir(dir) { // packages can have their own licenses
				if err := readLicenses(m.files, dir); err != nil {
					return nil, err
				}
			}
		}
	}
	return slices.SortedFunc(maps.Values(found), func(a, b module) int { return cmp.Compare(a.name, b.name) }), nil
}

var licenseFile = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice|patents)([-.].*)?$`)

// readLicenses adds the contents of dir's license files to files, keyed by path.
func readLicenses(files map[string]string, dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if e.IsDir() || files[path] != "" || !licenseFile.MatchString(e.Name()) || strings.HasSuffix(path, ".go") {
			continue
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		files[path] = strings.TrimSpace(strings.ReplaceAll(string(text), "\r", ""))
	}
	return nil
}

// knownLicenses lists the licenses we recognize, each with a phrase that
// identifies its text.
var knownLicenses = []struct{ name, phrase string }{
	{"Apache-2.0", "Apache License"},
	{"MPL-2.0", "Mozilla Public License"},
	{"BSD", "Redistribution and use in source and binary forms"},
	{"MIT", "Permission is hereby granted, free of charge"},
	{"ISC", "Permission to use, copy, modify, and"},
	{"public domain", "public domain"},
}

// licenseNames returns a comma-separated list of m's licenses, or an error if
// none is recognized.
func (m module) licenseNames() (string, error) {
	var names []string
	for _, k := range knownLicenses {
		for _, text := range m.files {
			if strings.Contains(strings.Join(strings.Fields(text), " "), k.phrase) && !slices.Contains(names, k.name) {
				names = append(names, k.name)
			}
		}
	}
	if len(names) == 0 {
		return "", fmt.Errorf("%s has no known license; files: %q", m.name, slices.Sorted(maps.Keys(m.files)))
	}
	return strings.Join(names, ", "), nil
}

// write writes the list of modules to w, followed by each distinct license text.
func write(w io.Writer, modules []module) error {
	var list strings.Builder
	users := map[string][]string{} // license text -> module names
	for _, m := range modules {
		names, err := m.licenseNames()
		if err != nil {
			return err
		}
		fmt.Fprintf(&list, "  %s: %s\n", m.name, names)
		for _, path := range slices.Sorted(maps.Keys(m.files)) {
			if text := m.files[path]; !slices.Contains(users[text], m.name) {
				users[text] = append(users[text], m.name)
			}
		}
	}
	fmt.Fprintf(w, "mailraft includes this third-party software:\n\n%s", list.String())
	texts := slices.SortedFunc(maps.Keys(users), func(a, b string) int {
		return cmp.Or(cmp.Compare(users[a][0], users[b][0]), cmp.Compare(a, b))
	})
	for _, text := range texts {
		if _, err := fmt.Fprintf(w, "\n%s\n%s\n\n%s\n", strings.Repeat("=", 78), strings.Join(users[text], "\n"), text); err != nil {
			return err
		}
	}
	return nil
}
