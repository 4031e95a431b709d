package drift

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"

	"mailraft/internal/program"
	"mailraft/mailhost/postfix"
)

// This file reads main.cf and master.cf through postconf. It compares values before their expansion, because one changed
// parameter would otherwise appear in all that refer to it.

var (
	// The paths of certificates and keys are not compared, because only the names in the certificates matter.
	postfixCertificate = regexp.MustCompile(`^smtpd_tls_((|d|ec)cert_file|chain_files)$`)
	postfixKeyPath     = regexp.MustCompile(`_tls_((|d|ec)(cert|key)_file|chain_files)$`)

	postfixUnordered = regexp.MustCompile(`^(mydestination|inet_protocols)$|(networks|_interfaces|_domains|_hosts|_exceptions)$`)

	// serviceOption matches "-o name=value" and "-o {name = value}" in a line of master.cf.
	serviceOption = regexp.MustCompile(` -o (\{([^{}]|\{[^{}]*})*}|\S+)`)
)

// postconfOutput has what postconf prints.
type postconfOutput struct {
	all, own, builtIn, expanded string // parameters of main.cf
	services                    string // lines of master.cf
	options, expandedOptions    string // parameters in these lines
}

// readPostfix adds the settings and the certificates of Postfix, if it is installed.
func (in *Inventory) readPostfix(ctx context.Context) (err error) {
	if _, err := exec.LookPath("postconf"); err != nil {
		return nil
	}

	var out postconfOutput
	for command, text := range map[string]*string{
		"postconf": &out.all, "postconf -n": &out.own, "postconf -d": &out.builtIn, "postconf -x": &out.expanded,
		"postconf -M": &out.services, "postconf -P": &out.options, "postconf -Px": &out.expandedOptions,
	} {
		if *text, err = program.Run(ctx, "", strings.Fields(command)...); err != nil {
			return explainFailure("postconf -n; postconf -M")
		}
	}

	in.addPostfix(out)
	return nil
}

func (in *Inventory) addPostfix(out postconfOutput) {
	own, builtIn, expanded := parseParameters(out.own), parseParameters(out.builtIn), parseParameters(out.expanded)
	delete(own, "config_directory") // postconf adds it, and main.cf cannot set it
	in.Items["Postfix"] = Item{Value: present, Shown: present}

	in.addHostName(expanded["myhostname"])
	for _, word := range splitList(expanded["proxy_interfaces"]) { // the public addresses of a host behind NAT
		if address := net.ParseIP(strings.Trim(word, "[]")); address != nil {
			in.Addresses = append(in.Addresses, address.String())
		}
	}

	// Add main.cf.
	for name, value := range parseParameters(out.all) {
		_, isBuiltIn := builtIn[name]
		_, isSet := own[name]

		// Such a default is a formula. Debian 12 sets its result for some parameters, and Debian 13 for others.
		if !isSet && strings.Contains(value, "$compatibility_level") {
			value = expanded[name]
		}

		item := describeParameter(name, value, isBuiltIn)
		item.Parent, item.IsDefault = "Postfix", !isSet
		in.Items["Postfix "+name] = item
	}

	// Add master.cf.
	in.addServices(out.services)
	for option, value := range parseParameters(out.options) {
		service, name := path.Split(option)
		_, isBuiltIn := builtIn[name]
		item := describeParameter(name, value, isBuiltIn)
		item.Parent, item.IsOurs = "Postfix service "+path.Clean(service), isOurService(path.Clean(service))
		in.Items["Postfix "+option] = item
	}

	// Add the certificates that either file names.
	for name, value := range parseParameters(out.expanded + out.expandedOptions) {
		if postfixCertificate.MatchString(path.Base(name)) {
			for _, file := range splitList(value) {
				in.addCertificates("Postfix", file)
			}
		}
	}
}

// addServices adds the lines of master.cf without their options.
func (in *Inventory) addServices(lines string) {
	const nameColumns, argumentColumn = 2, 8
	for line := range strings.Lines(lines) {
		line, command, _ := strings.Cut(line, " argv=") // its own -o is no option of Postfix
		words := strings.Fields(serviceOption.ReplaceAllString(line, "") + " " + command)
		if len(words) < argumentColumn {
			continue
		}

		name := words[0] + "/" + words[1]
		item := Item{Value: strings.Join(words[nameColumns:], " "), Parent: "Postfix", IsOurs: isOurService(name)}
		item.Shown = strings.Join(words[nameColumns:argumentColumn], " ")
		if len(words) > argumentColumn {
			item.Shown += " " + hidden
		}
		in.Items["Postfix service "+name] = item
	}
}

func isOurService(name string) bool { return name == "mailraft/unix" || name == postfix.NoticeService }

// describeParameter returns the item for a parameter of main.cf, or for an option in master.cf.
func describeParameter(name, value string, isBuiltIn bool) Item {
	switch {
	case postfixKeyPath.MatchString(name) && value != "":
		return Item{Value: present, Shown: present}
	case name == "myorigin" && path.IsAbs(value): // Debian's Postfix reads the name from /etc/mailname
		text, _ := os.ReadFile(value)
		value, _, _ = strings.Cut(string(text), "\n")
	}

	item := Item{Value: value, Shown: hidden, IsUnordered: postfixUnordered.MatchString(name)}
	item.IsOurs = strings.HasPrefix(value, "mailraft:")
	if isBuiltIn { // a parameter of the site's own can be anything, such as a password
		item.Shown = showParameter(name, value)
	}
	return item
}

func parseParameters(text string) map[string]string {
	values := map[string]string{}
	for line := range strings.Lines(text) {
		if name, value, isSetting := strings.Cut(line, " ="); isSetting {
			values[name] = strings.TrimSpace(value)
		}
	}
	return values
}
