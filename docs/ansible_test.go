package docs_test

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const ansibleRole = "deploy/ansible/roles/mailraft/"

// recipeOfTemplate gives the text that identifies each template's code block
// in the manual recipes.
var recipeOfTemplate = map[string]string{
	"files/order.conf":                  "/order.conf\n",
	"templates/wg0.conf.j2":             "# /etc/wireguard/wg0.conf\n",
	"templates/keepalived.conf.j2":      "# /etc/keepalived/keepalived.conf\n",
	"templates/check-quorum.j2":         "# /etc/keepalived/check-quorum\n",
	"templates/90-second-server.cnf.j2": "/90-second-server.cnf\n",
	"templates/second-server.conf.j2":   "# /etc/redis/second-server.conf\n",
	"templates/role.conf.j2":            "# /var/lib/redis/role.conf\n",
	"templates/nginx.conf.j2":           "# /etc/nginx/conf.d/certbot.conf\n",
	"templates/apache2.conf.j2":         "# /etc/apache2/conf-enabled/certbot.conf\n",
}

var (
	jinjaExpression = regexp.MustCompile(`\{\{.*?\}\}`)
	settingComment  = regexp.MustCompile(`(^|\s)#.*`)
	redisAccount    = regexp.MustCompile(`echo "(user replica .*)" \| tee`)
)

// TestAnsibleTemplates checks that the playbook writes the same settings, in
// the same order, as an admin who follows the manual recipes.
func TestAnsibleTemplates(t *testing.T) {
	recipes := read(t, "docs/pair/services.md") + read(t, "docs/pair/installers.md")
	templates, _ := filepath.Glob(ansibleRole + "templates/*") // the pattern is valid
	for _, file := range templates {
		name := strings.TrimPrefix(file, ansibleRole)
		isMessage := strings.HasSuffix(name, "-summary.j2") || name == "templates/failures.j2"
		if recipeOfTemplate[name] == "" && !isMessage {
			t.Errorf("add %s to recipeOfTemplate", name)
		}
	}

	for name, mark := range recipeOfTemplate {
		var recipe string
		for _, m := range codeBlock.FindAllStringSubmatch(recipes, -1) {
			if strings.Contains(m[2], mark) && strings.HasPrefix(m[2], "# /") {
				recipe = m[2]
			}
		}
		variants := []string{recipe}
		// The recipe writes the Redis primary's version of this file with a command.
		if m := redisAccount.FindStringSubmatch(recipes); m != nil && name == "templates/role.conf.j2" {
			variants = append(variants, m[1])
		}

		pattern := compileTemplate(read(t, ansibleRole+name))
		for _, variant := range variants {
			if !pattern.MatchString(stripComments(variant)) {
				t.Errorf("%s doesn't match its recipe:\n%s", name, variant)
			}
		}
	}
}

// compileTemplate returns a pattern for a template's output, without comments.
// It understands expressions, loops and if-else statements on their own lines.
func compileTemplate(template string) *regexp.Regexp {
	var pattern strings.Builder
	for line := range strings.Lines(stripComments(template)) {
		switch {
		case strings.HasPrefix(line, "{% for "), strings.HasPrefix(line, "{% if "):
			pattern.WriteString("(")
		case line == "{% endfor %}\n":
			pattern.WriteString(")+")
		case line == "{% else %}\n":
			pattern.WriteString("|")
		case line == "{% endif %}\n":
			pattern.WriteString(")")
		case strings.HasPrefix(line, "{% set "):
		default:
			const value = `(\S+|\$\(.*\))` // one word, or a shell command that prints it
			pattern.WriteString(strings.ReplaceAll(regexp.QuoteMeta(jinjaExpression.ReplaceAllString(line, "\x00")), "\x00", value))
		}
	}
	return regexp.MustCompile("^" + pattern.String() + "$")
}

// stripComments also removes indentation and blank lines.
func stripComments(text string) (settings string) {
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(settingComment.ReplaceAllString(line, "")); line != "" {
			settings += line + "\n"
		}
	}
	return settings
}

// TestAnsibleEffort checks the published number of commands and files.
func TestAnsibleEffort(t *testing.T) {
	setup, _, _ := strings.Cut(read(t, "docs/pair/install.md"), "\n## Replace a lost")
	var total effort
	total.add(setup, 1)

	want := fmt.Sprintf("%d commands and %d file", total.commands, total.files)
	published := regexp.MustCompile(`\d+ commands and \d+ file\b`)
	if got := published.FindAllString(setup, -1); !slices.Equal(got, []string{want}) {
		t.Errorf("the page says %q, but its steps take %s", got, want)
	}
}

func TestAnsibleSettingsAreDocumented(t *testing.T) {
	_, table, _ := strings.Cut(read(t, "docs/pair/install.md"), "\n## Settings\n")
	for _, m := range regexp.MustCompile(`(?m)^(\w+):`).FindAllStringSubmatch(read(t, ansibleRole+"defaults/main.yml"), -1) {
		if !strings.Contains(table, "`"+m[1]+"`") {
			t.Errorf("docs/pair/install.md doesn't describe %s", m[1])
		}
	}
}
