// Command decide applies the owner's choice of license, module path and contact
// to the source tree. It takes the variables of "make decide" from the
// environment. See "Open decisions" in docs/development/maintaining.md.
//
// It can be rerun with other values, and writes nothing unless every edit applies.
package main

import (
	"errors"
	"fmt"
	"go/format"
	"go/parser"
	"go/token"
	"net/mail"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"mailraft/internal/structure"
	"mailraft/lab/internal/build"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "decide:", err)
		os.Exit(1)
	}
	fmt.Println(`Review the changes with "git diff", then run "git add LICENSE" and "make check", and commit.`)
}

func run() error {
	d, err := parseDecision(os.Getenv)
	if err != nil {
		return err
	}
	root, err := build.Root()
	if err != nil {
		return err
	}
	if err := os.Chdir(root); err != nil {
		return err
	}
	license, err := os.ReadFile(d.licenseFile)
	if err != nil {
		return fmt.Errorf("set LICENSE_FILE to a file with the license's text: %w", err)
	}

	changed := files{"LICENSE": string(license)}
	if err := errors.Join(changed.moveModule(structure.Module, d.module), changed.describeProject(d)); err != nil {
		return err
	}
	for name, text := range changed {
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

type decision struct {
	license, licenseFile string
	module               string
	contact              string // an email address
	image                string // the image's name in a registry, without a tag
}

var (
	licenseID    = regexp.MustCompile(`^\w[\w.+ -]*$`)
	hostAndPath  = regexp.MustCompile(`^[a-z0-9-]+(\.[a-z0-9-]+)+(/[\w.~-]+)*$`)
	majorVersion = regexp.MustCompile(`/v\d+$`)
)

func parseDecision(get func(name string) string) (decision, error) {
	d := decision{license: get("LICENSE"), licenseFile: get("LICENSE_FILE"), module: get("MODULE"), contact: get("CONTACT")}
	d.image = get("IMAGE")
	if repository, ok := strings.CutPrefix(d.module, "github.com/"); ok && d.image == "" {
		d.image = "ghcr.io/" + strings.ToLower(repository) // image names must be lowercase
	}

	address, err := mail.ParseAddress(d.contact)
	switch {
	case !licenseID.MatchString(d.license):
		return d, errors.New("set LICENSE to the license's SPDX identifier, from https://spdx.org/licenses/")
	case !hostAndPath.MatchString(d.module) || majorVersion.MatchString(d.module):
		return d, errors.New("set MODULE to a module path without a scheme or version, such as github.com/OWNER/mailraft")
	case err != nil || address.Address != d.contact:
		return d, errors.New("set CONTACT to an email address, such as security@example.org")
	case !hostAndPath.MatchString(d.image) || d.image != strings.ToLower(d.image):
		return d, errors.New("set IMAGE to the container image's lowercase name without a tag, such as registry.example.org/mailraft")
	}
	return d, nil
}

// files holds the new text of each changed file, by its path in the repository.
type files map[string]string

// moveModule changes the module's path in both go.mod files and in every import.
func (f files) moveModule(from, to string) error {
	list, err := exec.Command("git", "ls-files", "-z", "*.go").Output()
	if err != nil {
		return fmt.Errorf("list the Go files, which requires a Git checkout: %w", err)
	}
	for name := range strings.SplitSeq(strings.TrimSuffix(string(list), "\x00"), "\x00") {
		if err := f.moveImports(name, from, to); err != nil {
			return err
		}
	}

	old := regexp.QuoteMeta(from)
	return errors.Join(
		f.replace("go.mod", `^module .*`, "module "+to),
		f.replace("lab/go.mod", `^module .*`, "module "+to+"/lab"),
		f.replace("lab/go.mod", `^\t`+old+` v`, "\t"+to+" v"),
		f.replace("lab/go.mod", `^replace `+old+` `, "replace "+to+" "),
	)
}

// moveImports parses the file, because other strings can look like our import
// paths. For example, "mailraft/unix" is a Postfix service.
func (f files) moveImports(name, from, to string) error {
	text, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	positions := token.NewFileSet()
	syntax, err := parser.ParseFile(positions, name, text, parser.ImportsOnly)
	if err != nil {
		return err
	}

	for _, spec := range slices.Backward(syntax.Imports) { // backward, so that the remaining offsets stay valid
		if strings.HasPrefix(spec.Path.Value, `"`+from+"/") {
			start := positions.Position(spec.Path.Pos()).Offset + len(`"`)
			text = slices.Replace(text, start, start+len(from), []byte(to)...)
		}
	}
	text, err = format.Source(text) // sorts the imports
	f[name] = string(text)
	return err
}

// describeProject updates the package metadata and the documentation.
func (f files) describeProject(d decision) error {
	const (
		packages    = "deploy/packaging/nfpm.yaml"
		chart       = "deploy/helm/Chart.yaml"
		collection  = "deploy/ansible/galaxy.yml"
		maintaining = "docs/development/maintaining.md"
	)
	url := "https://" + d.module
	maintainer := strconv.Quote("mailraft maintainers <" + d.contact + ">")

	return errors.Join(
		f.setKey(packages, "license", d.license),
		f.setKey(packages, "homepage", url),
		f.setKey(packages, "maintainer", maintainer),
		f.setKey(chart, "maintainers", fmt.Sprintf("[{name: mailraft maintainers, email: %q}]", d.contact)),
		f.setKey(chart, "home", url),
		f.setKey(collection, "license", "["+d.license+"]"),
		f.setKey(collection, "repository", url),
		f.setKey(collection, "authors", "["+maintainer+"]"),
		f.replace("deploy/helm/values.yaml", `^  repository: .*`, "  repository: "+d.image),
		f.replace("deploy/helm/values.yaml", `You need to set (image.repository, and )?`, "You need to set "),
		f.replace("README.md", `^## License\n\n.*Run `, "## License\n\n["+d.license+"](LICENSE). Run "),
		f.replace("README.md", `( and has no license yet)?, and we know of `, ", and we know of "),
		f.replace("SECURITY.md", `public issue\.\*\* .*`, "public issue.** Write to <"+d.contact+">."),
		f.replace(maintaining, `^.*To apply or change them, `, "The license, module path and contact are set. To apply or change them, "),
	)
}

// setKey sets a top-level key in a YAML file. A new one goes after "name".
func (f files) setKey(name, key, value string) error {
	line := key + ": " + value
	if f.replace(name, "^"+key+": .*", line) == nil {
		return nil
	}
	return f.edit(name, `^name: .*`, func(old string) string { return old + "\n" + line })
}

func (f files) replace(name, pattern, text string) error {
	return f.edit(name, pattern, func(string) string { return text })
}

// edit changes the only match of pattern in a file.
func (f files) edit(name, pattern string, change func(old string) string) error {
	if _, ok := f[name]; !ok {
		text, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		f[name] = string(text)
	}

	re := regexp.MustCompile("(?m)" + pattern)
	if n := len(re.FindAllString(f[name], -1)); n != 1 {
		return fmt.Errorf("%s has %d matches for %q instead of one; update lab/decide to match the file", name, n, pattern)
	}
	f[name] = re.ReplaceAllStringFunc(f[name], change)
	return nil
}
