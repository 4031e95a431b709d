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

// This file adds main.cf and master.cf to an inventory, using postconf. Values
// are compared unexpanded, because one changed parameter would otherwise show
// up in every parameter that refers to it.

var (
	// postfixCertificate matches the parameters that name the SMTP server's
	// certificate files, such as smtpd_tls_cert_file. We compare the DNS names
	// in those files.
	postfixCertificate = regexp.MustCompile(`^smtpd_tls_((|d|ec)cert_file|chain_files)$`)
	// postfixKeyPath matches the certificate and key parameters of both the
	// server and the client. The paths can differ between hosts, so we only
	// compare whether they're set.
	postfixKeyPath = regexp.MustCompile(`_tls_((|d|ec)(cert|key)_file|chain_files)$`)

	// postfixUnordered matches lists whose order doesn't matter.
	postfixUnordered = regexp.MustCompile(`^(mydestination|inet_protocols)$|(networks|_interfaces|_domains|_hosts|_exceptions)$`)

	// qualifiedLocalhost matches a list entry such as localhost.example.org,
	// which Debian's installer derives from the hostname.
	qualifiedLocalhost = regexp.MustCompile(`(^|[\s,])localhost\.[^\s,]*`)

	// serviceOption matches "-o name=value" and "-o {name = value}" in a
	// master.cf entry.
	serviceOption = regexp.MustCompile(` -o (\{([^{}]|\{[^{}]*})*}|\S+)`)
)

// postconfOutput holds the output of the postconf commands that readPostfix runs.
type postconfOutput struct {
	// These list main.cf parameters: all of them, those set explicitly (-n),
	// the built-in defaults (-d), and all with $names expanded (-x).
	all, explicit, builtIn, expanded string
	services                         string // master.cf entries (-M)
	options, expandedOptions         string // -o overrides in master.cf (-P and -Px), keyed like "smtp/inet/myhostname"
}

// readPostfix adds Postfix's settings and certificates. It does nothing if
// Postfix isn't installed.
func (in *Inventory) readPostfix(ctx context.Context) (err error) {
	if _, err := exec.LookPath("postconf"); err != nil {
		return nil
	}

	var out postconfOutput
	for command, text := range map[string]*string{
		"postconf": &out.all, "postconf -n": &out.explicit, "postconf -d": &out.builtIn, "postconf -x": &out.expanded,
		"postconf -M": &out.services, "postconf -P": &out.options, "postconf -Px": &out.expandedOptions,
	} {
		if *text, err = program.Run(ctx, "" /* input */, strings.Fields(command)...); err != nil {
			// err may quote a secret, so tell the admin how to reproduce it instead.
			return redactedCommandError("postconf -n; postconf -M")
		}
	}

	in.addPostfix(out)
	return nil
}

// addPostfix adds an item for each parameter, service and override in out.
// They're all descendants of an item named "Postfix", so they aren't reported
// one by one if a server doesn't have Postfix.
func (in *Inventory) addPostfix(out postconfOutput) {
	explicit, builtIn, expanded := parseParameters(out.explicit), parseParameters(out.builtIn), parseParameters(out.expanded)
	delete(explicit, "config_directory") // postconf always prints it, but main.cf can't set it
	in.Items["Postfix"] = Item{Value: presentValue, Shown: presentValue}

	in.addHostName(expanded["myhostname"])
	for _, word := range splitList(expanded["proxy_interfaces"]) { // public addresses of a host behind NAT
		if address := net.ParseIP(strings.Trim(word, "[]")); address != nil {
			in.Addresses = append(in.Addresses, address.String())
		}
	}

	for name, value := range parseParameters(out.all) {
		_, isBuiltIn := builtIn[name]
		_, isSet := explicit[name]

		// Expand defaults that depend on compatibility_level. Debian 12 and 13
		// ship main.cf files that set different parameters explicitly, so one
		// server may have the default formula where the other has its result.
		if !isSet && strings.Contains(value, "$compatibility_level") {
			value = expanded[name]
		}

		item := parameterItem(name, value, isBuiltIn)
		item.Parent, item.IsDefault = "Postfix", !isSet
		in.Items["Postfix "+name] = item
	}

	in.addServices(out.services)
	in.addHostnameDomains(expanded)
	for option, value := range parseParameters(out.options) {
		service, name := path.Split(option)
		_, isBuiltIn := builtIn[name]
		item := parameterItem(name, value, isBuiltIn)
		item.Parent, item.IsOurs = "Postfix service "+path.Clean(service), isOurService(path.Clean(service))
		in.Items["Postfix "+option] = item
	}

	// Add the certificates referenced in either file.
	for name, value := range parseParameters(out.expanded + out.expandedOptions) {
		if postfixCertificate.MatchString(path.Base(name)) {
			for _, file := range splitList(value) {
				in.addCertificates("Postfix", file)
			}
		}
	}
}

// addServices adds the master.cf entries, without their -o options. An entry
// has eight columns, of which the first two (name and type) identify it. The
// rest of the line holds the command's arguments, which may contain secrets and
// aren't shown.
func (in *Inventory) addServices(lines string) {
	const nameColumns, argumentColumn = 2, 8
	for line := range strings.Lines(lines) {
		line, command, _ := strings.Cut(line, " argv=") // any -o after argv= belongs to the external command
		words := strings.Fields(serviceOption.ReplaceAllString(line, "") + " " + command)
		if len(words) < argumentColumn {
			continue
		}

		name := words[0] + "/" + words[1]
		item := Item{Value: strings.Join(words[nameColumns:], " "), Parent: "Postfix", IsOurs: isOurService(name)}
		item.Shown = strings.Join(words[nameColumns:argumentColumn], " ")
		if len(words) > argumentColumn {
			item.Shown += " " + redactedText
		}
		in.Items["Postfix service "+name] = item
	}
}

// isOurService reports whether mailraft added the master.cf service with the
// given name/type. Such items are checked on each server rather than compared.
func isOurService(name string) bool { return name == "mailraft/unix" || name == postfix.BounceService }

// parameterItem returns the Item for a main.cf parameter or a master.cf
// override. isBuiltIn is false for a parameter that the site defined itself.
func parameterItem(name, value string, isBuiltIn bool) Item {
	switch {
	case postfixKeyPath.MatchString(name) && value != "":
		return Item{Value: presentValue, Shown: presentValue}
	case name == "myorigin" && path.IsAbs(value): // Debian's Postfix reads the name from /etc/mailname
		text, _ := os.ReadFile(value)
		value, _, _ = strings.Cut(string(text), "\n")
	}

	item := Item{Value: value, Shown: redactedText, IsUnordered: postfixUnordered.MatchString(name)}
	if name == "mydestination" {
		item.Value = qualifiedLocalhost.ReplaceAllString(value, "${1}localhost")
	}
	// mailraft points the site's transport parameter at its own master.cf
	// service, as in "virtual_transport = mailraft:[127.0.0.1]:2525".
	item.IsOurs = strings.HasPrefix(value, "mailraft:")
	if isBuiltIn { // a user-defined parameter could hold anything, including a password
		item.Shown = redactParameter(name, value)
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
