package main

import (
	"cmp"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/datadir"
	"mailraft/member/settingsfile"

	"github.com/urfave/cli/v2"
)

// configCommand returns the "config" commands. They cover two kinds of
// settings: parameters, which are replicated to all members, and the local
// configuration file. The commands for the file don't need a running member.
func configCommand() *cli.Command {
	confirm := confirmFlag("cluster" /* object to name */, "shortening a time limit will immediately delete or bounce mail")
	return newGroup("config",
		"manage cluster parameters and check the local configuration\n"+
			"Parameters apply to all members and take effect immediately; see show and set.\n"+
			"Each member also has its own configuration file, which you edit by hand; see check and dkim-record.",
		newQuery("show [NAME…]", "show cluster-wide parameters", anyArguments, showConfig),
		newChange("set NAME=VALUE…",
			"set parameters; NAME= restores the default\n"+
				"If any value is invalid, no changes are made. Exchange Server names and values are also accepted, such as SafetyNetHoldTime=2.00:00:00.",
			someValues, setConfig, confirm),
		hide(newChange("preset exchange",
			"apply the Exchange Server defaults, except for reject-message-on-shadow-failure",
			oneArgument, func(s *session) error {
				return s.sendParameters(api.ParameterRequest{Preset: s.argument})
			},
			confirm)),
		newChange("test-alert",
			"send a test alert to alert-address and alert-command, and print the replies\n"+
				"The alert is sent by the member you connect to and contains the current status. Exits with status 1 if an alert cannot be sent.",
			noArguments, testAlert),
		newCommand("check", "check a member's configuration file and the files it references",
			withMemberConfig(checkConfig), configFlag()),
		newCommand("dkim-record", "print the DNS records for a member's DKIM keys",
			withMemberConfig(printDKIMRecords), configFlag()),
	)
}

func checkConfig(s *session, cfg config.Config) error {
	if err := cmp.Or(cfg.Check(), cfg.CheckStartup()); err != nil {
		return configurationError(err)
	}

	// "systemctl reload" runs this check, and must succeed on a member that works. A settings
	// file may be in force under an older release's rules, and the status reports one that isn't.
	warnings := cfg.Warnings()
	isReload := os.Getenv("MAINPID") != "" // set by systemd
	if err := settingsfile.Check(cfg.SettingsFile); err != nil && isReload {
		warnings = append(warnings, err.Error())
	} else if err != nil {
		return configurationError(err)
	}
	if err := cfg.CheckNewHost(); err != nil && worksDespiteHostCheck(cfg) {
		warnings = append(warnings, err.Error())
	} else if err != nil {
		return configurationError(err)
	}

	// A file may be checked before "boundary init", or by another user than the service's.
	if err := datadir.CheckStartup(&cfg); errors.Is(err, datadir.ErrNoIdentity) || errors.Is(err, fs.ErrPermission) {
		warnings = append(warnings, err.Error())
	} else if err != nil {
		return configurationError(err)
	}

	for _, w := range warnings {
		s.println("warning: " + w)
	}
	s.println(s.String("config") + ": ok")
	return nil
}

// printDKIMRecords prints the DNS records that publish the public halves of the
// member's DKIM signing keys.
func printDKIMRecords(s *session, cfg config.Config) error {
	if len(cfg.Deliver.DKIM) == 0 {
		return configurationError(errors.New("no [[deliver.dkim]] section in the configuration file"))
	}
	for _, k := range cfg.Deliver.DKIM {
		key, err := cfg.Deliver.SigningKey(k.Domain)
		if err != nil {
			return configurationError(err)
		}
		record, err := config.FormatRecord(key)
		if err != nil {
			return err
		}
		s.println(record)
	}
	return nil
}

// showConfig lists the named parameters, or all of them. An asterisk marks
// values that differ from the default, and the "exchange" column gives the
// Exchange Server equivalent.
func showConfig(s *session) error {
	names, err := s.readNames(0 /* skip */)
	if err != nil {
		return err
	}
	return printList(s, "/v1/parameters", url.Values{"name": names}, listing[api.Parameter]{
		noun:   "parameter",
		header: "parameter\tvalue\tdefault\texchange\tdescription",
		id:     func(p api.Parameter) any { return p.Name + "=" + p.Value },
		row: func(_ mail.Time, p api.Parameter) cells {
			value := p.Value
			if p.Value != p.Default {
				value += " *"
			}
			return cells{p.Name, orDash(value), orDash(p.Default), orDash(p.Exchange), p.Doc}
		},
	})
}

// testAlert implements "config test-alert". It prints one result per
// destination and exits with a failure status if any of them failed.
func testAlert(s *session) error {
	t, err := post[api.AlertTest](s, "/v1/alerts/test", nil, &api.ChangeRequest{})
	if err != nil {
		return err
	}

	failed := slices.ContainsFunc(t.Results, func(r api.AlertResult) bool { return r.Error != "" })
	err = printDocument(s, t, t.Subject /* id */, func(w screen) {
		if s.isDryRun {
			w.printf("Subject: %s\n\n%s", t.Subject, t.Text)
		}
		for _, r := range t.Results {
			if r.Error != "" {
				w.printf("%s: failed: %s\n", r.To, r.Error)
			} else {
				w.printf("%s: sent: %s\n", r.To, cmp.Or(r.Reply, "no output"))
			}
		}
	})

	if err == nil && failed {
		return exit{code: exitFailed}
	}
	return err
}

// setConfig implements "config set". A single parameter can also be given as
// "NAME VALUE".
func setConfig(s *session) error {
	args := s.Args().Slice()
	if len(args) == 2 && !strings.Contains(args[0], "=") {
		args = []string{args[0] + "=" + args[1]}
	}
	set, err := parseSettings(args)
	if err != nil {
		return err
	}
	return s.sendParameters(api.ParameterRequest{Set: set})
}

func (s *session) sendParameters(req api.ParameterRequest) error {
	req.Confirm = s.String("confirm")
	return s.sendChange("/v1/parameters", nil, &req)
}

func parseSettings(args []string) (map[string]string, error) {
	set := map[string]string{}
	for _, a := range args {
		name, value, ok := strings.Cut(a, "=")
		if !ok || name == "" {
			return nil, usageError("%q: expected NAME=VALUE", a)
		}
		if _, ok := set[name]; ok {
			return nil, usageError("parameter %s is specified more than once", name)
		}
		set[name] = value
	}
	return set, nil
}

// worksDespiteHostCheck reports whether cfg is that of an existing member, whose
// last valid configuration fails Config.CheckNewHost too, or is unknown.
func worksDespiteHostCheck(cfg config.Config) bool {
	saved, err := datadir.LoadSavedConfig(cfg.File())
	return datadir.Inspect(cfg.Dir).Kind == datadir.HasMember && (err != nil || saved.CheckNewHost() != nil)
}
