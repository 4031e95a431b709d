package member

import (
	"fmt"
	"net"
	"slices"

	"mailraft/deliver"
	"mailraft/internal/logbuffer"
	"mailraft/internal/mail"
	"mailraft/member/datadir"
	"mailraft/member/settingsfile"
	"mailraft/smtpd"
)

// A fault is a local problem, such as a port in use or a missing password file,
// that isn't worth stopping the member for, since the cluster still needs it to
// vote and deliver mail. Faults are shown in the status and rechecked
// periodically.

// openPorts opens the SMTP and HTTP listeners. It does so through m.faults,
// which calls checkFaults once now and then periodically, so any listener that
// fails to open is retried.
//
// It also saves a known-good copy of the configuration, for the next startup to
// use if the file has become invalid.
func (m *Member) openPorts() {
	m.faults.Update()
	m.spawn(m.faults.Run)
	if err := datadir.SaveConfig(&m.cfg); err != nil {
		m.log.Warn("cannot back up the configuration; the next startup will fail if the file becomes invalid", "error", err)
	}
}

// checkFaults tries to open any closed SMTP and HTTP listeners. It returns a
// description of each listener, file or setting that's broken now or would be
// after a restart. It also reports dropped log lines, logins that we can't
// check, alerts that we can't send, and mailbox servers that we can't query
// over IMAP.
func (m *Member) checkFaults() []mail.MemberProblem {
	faults := append(m.smtpPorts.Check(), m.httpListeners.Open()...)
	add := func(kind, subject string, err error, fixes ...mail.Fix) {
		if err != nil {
			faults = append(faults, mail.MemberProblem{Kind: kind, Subject: subject, Text: err.Error(), Fixes: fixes})
		}
	}

	setting, settingErr := m.cfg.Deliver.FindUnusable()
	add("unusable-setting", setting, settingErr)
	add("source-address", "", m.checkSources())
	add("settings-file", m.cfg.SettingsFile, m.checkSettingsFile())
	add("password-checks", "", m.smtp.CheckLogins())
	add("unsent-alerts", "", m.alerter.Check(),
		mail.Fix{Label: "Fix the alert settings, then test them", Task: mail.TaskRun, Command: "mailraft config test-alert"})
	add("witness-listener", "", m.checkWitnessListener())
	add("rejected-reload", "", m.checkReload(), mail.Fix{Label: "Fix the cause, then reload " + m.cfg.Name, Task: mail.TaskReload})
	add("join-secret", "", m.gatekeeper.CheckSecret())
	if fault := datadir.CheckConfigFile(&m.cfg, m.id); fault.Kind != "" {
		faults = append(faults, fault)
	}
	add("identity", "", m.checkIdentity(), datadir.ReplaceFix("Replace "+m.cfg.Name))
	add("dropped-log-lines", "", logbuffer.Stderr.Check())
	return append(faults, m.mailboxInventories.IMAPFaults()...)
}

func (m *Member) checkSettingsFile() error {
	v := m.fsm.View()
	applied := v.SettingsFile()
	v.Close()
	return settingsfile.CheckUnlessApplied(m.cfg.SettingsFile, applied)
}

// checkSources returns an error if deliveries are failing and a source address
// is missing. It may be a floating address, which costs nothing while this
// member has no mail to send.
func (m *Member) checkSources() error {
	err := m.cfg.Deliver.CheckSources()
	isFailing := func(d deliver.DestinationStatus) bool { return d.Failures > 0 }
	if err != nil && slices.ContainsFunc(m.deliverer.Destinations(), isFailing) {
		return err
	}
	return nil
}

// ReportRejectedReload records why the configuration file couldn't be reloaded.
// That's a fault for as long as the file differs from the running configuration.
func (m *Member) ReportRejectedReload(reason error) {
	m.reloadError.Store(&reason)
	m.faults.Update() // the administrator may check right away
}

// checkReload returns an error if a reload was rejected, and the changes that it
// should have applied are still waiting.
func (m *Member) checkReload() error {
	reason := m.reloadError.Load()
	if reason == nil {
		return nil
	}

	_, changed, err := m.cfg.LoadChanged()
	switch {
	case err != nil:
		return nil // datadir.CheckConfigFile reports an invalid file
	case !changed:
		m.reloadError.CompareAndSwap(reason, nil)
		return nil
	}
	return fmt.Errorf("the last reload was rejected, so no change to the configuration file is in effect: %w; fix that, then reload", *reason)
}

// checkIdentity returns an error if any of the files that identify this member
// to the cluster is corrupt, including the shared secret that decrypts the
// cluster's CA key. The member can run for months without reading them, so this
// would otherwise go unnoticed.
func (m *Member) checkIdentity() error {
	stored, err := datadir.CheckIdentity(m.cfg.Dir)
	if err == nil {
		v := m.fsm.View()
		defer v.Close()
		err = stored.CheckSecret(v.Tables)
	}
	if err != nil {
		return fmt.Errorf("%w; replace the member", err)
	}
	return nil
}

// FailedPorts returns the number of SMTP listeners that couldn't be opened, and
// the reason for one of them.
func (m *Member) FailedPorts() (reason string, n int) { return m.smtpPorts.Closed() }

// serveSMTP serves l in the background, with the given settings. m.smtpPorts
// calls it for each listener that it opens.
func (m *Member) serveSMTP(l net.Listener, settings smtpd.Listener) {
	m.work.Go(func() { m.logServeError("SMTP", m.smtp.Serve(l, settings)) })
}
