package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"mailraft/member/config"
)

// "boundary init" and "boundary join" should work without an edit of the configuration file. This file finds the name
// and the address of the host for them, and asks the user only if the system gives no clear answer.

const defaultClusterPort = "8025"

// describeHost adds the name and the addresses of this host to a configuration. Flags take
// precedence over values in the file.
// A witness needs no full name, because it sends no mail to strangers.
func (s *setup) describeHost(draft *config.Draft) error {
	was := draft.Values
	isNew := was.Name == "" || was.Cluster.Listen == ""
	lacksHostname := isNew && was.Hostname == ""
	system, err := os.Hostname()
	if err != nil {
		return fmt.Errorf("get hostname: %w", err)
	}

	hostname := s.Hostname
	if hostname == "" && lacksHostname {
		if hostname, err = s.findFullName(system); err != nil {
			return err
		}
	}

	address := s.Address
	if address == "" && was.Cluster.Listen == "" {
		if address, err = s.findAddress(); err != nil {
			return err
		}
	}
	if withPort, _ := netip.ParseAddrPort(address); address != "" && !withPort.IsValid() {
		if _, err := netip.ParseAddr(address); err != nil {
			return usageError("--address %s: expected an IP address, such as 192.0.2.11 or 192.0.2.11:8025", address)
		}
		_, port, _ := net.SplitHostPort(was.Cluster.Listen)
		address = net.JoinHostPort(address, cmp.Or(port, defaultClusterPort))
	}

	name := ""
	if was.Name == "" {
		name, _, _ = strings.Cut(system, ".")
	}

	for _, setting := range []struct{ key, value string }{
		{"name", name},
		{"hostname", hostname},
		{"cluster.listen", address},
		{"smtp.listen", s.SMTPListen},
	} {
		if setting.value == "" {
			continue
		}
		if err := draft.Set(setting.key, setting.value); err != nil {
			return configurationError(err)
		}
	}
	return nil
}

// findFullName returns the name of this host with its domain. It asks for it if the system knows
// only a short name. For a witness, it then returns the short name.
func (s *setup) findFullName(system string) (string, error) {
	hasDomain := func(name string) bool { return strings.Contains(name, ".") && !strings.HasPrefix(name, "localhost") }
	if hasDomain(system) {
		return system, nil
	}

	full, err := net.DefaultResolver.LookupCNAME(s.ctx, system) // also reads /etc/hosts
	if full = strings.TrimSuffix(full, "."); err == nil && hasDomain(full) {
		return full, nil
	}

	if s.isWitness() {
		return system, nil
	}
	return s.ask(question{
		problem: fmt.Sprintf("The hostname %q is not fully qualified, so strict mail servers will reject mail from it.", system),
		prompt:  "Fully qualified hostname, such as mx1.example.org",
		flag:    "--hostname NAME",
		isValid: hasDomain,
	})
}

// findAddress returns the address of this host. If there are several, it asks which one the other
// members use, and suggests the one that is nearest to the peer.
func (s *setup) findAddress() (string, error) {
	all, err := listAddresses()
	if err != nil {
		return "", err
	}

	if len(all) == 0 {
		return "", errors.New("this host has no IP address that other members can reach; configure the network first")
	}
	if len(all) == 1 {
		return all[0], nil
	}

	preset := all[0]
	if route, err := net.Dial("udp", s.Peer); err == nil { // sends nothing
		if local := route.LocalAddr().(*net.UDPAddr).IP.String(); slices.Contains(all, local) {
			preset = local
		}
		route.Close()
	}

	return s.ask(question{
		problem: "This host has multiple addresses: " + strings.Join(all, ", ") + ".",
		prompt:  "Address for cluster traffic",
		preset:  preset,
		flag:    "--address ADDRESS",
		isValid: func(address string) bool { return slices.Contains(all, address) },
	})
}

// listAddresses returns the IPv4 addresses of this host, or its IPv6 addresses if it has no others.
// It leaves out those that other hosts cannot use.
func listAddresses() ([]string, error) {
	interfaces, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list network addresses: %w", err)
	}

	var v4, v6 []string
	for _, a := range interfaces {
		n, ok := a.(*net.IPNet)
		switch {
		case !ok || !n.IP.IsGlobalUnicast():
		case n.IP.To4() != nil:
			v4 = append(v4, n.IP.String())
		default:
			v6 = append(v6, n.IP.String())
		}
	}

	if len(v4) > 0 {
		return v4, nil
	}
	return v6, nil
}

// question asks the user for a value that the command cannot find by itself.
type question struct {
	problem string // why the user is asked
	prompt  string
	preset  string // what an empty answer means
	flag    string // answers the question in a script
	isValid func(answer string) bool
}

// ask repeats the question until the answer is valid. Without a terminal, it returns an error that names the flag.
func (s *session) ask(q question) (string, error) {
	if !isTerminal(s.App.Reader) {
		return "", usageError("%s Specify %s", q.problem, q.flag)
	}
	s.errs.println(q.problem)
	if q.preset != "" {
		q.prompt += " [" + q.preset + "]"
	}
	for {
		answer, err := readLine(s.Context, q.prompt+": ")
		if err != nil {
			return "", err
		}
		if answer = cmp.Or(strings.TrimSpace(answer), q.preset); q.isValid(answer) {
			return answer, nil
		}
	}
}
