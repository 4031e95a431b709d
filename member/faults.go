package member

import (
	"fmt"
	"net"

	"mailraft/internal/logbuffer"
	"mailraft/internal/mail"
	"mailraft/member/datadir"
	"mailraft/smtpd"
)

// A fault is a local problem that must not stop the member, because the boundary still needs its vote and its
// deliveries: a port is in use, or a password file is missing. The status lists the faults, and the member
// checks regularly whether they are gone.

// openPorts opens the listeners for mail and HTTP, by the first search for faults. Listeners that cannot be
// opened now are tried again later.
func (m *Member) openPorts() {
	m.faults.Update()
	m.run(m.faults.Run)
	if err := datadir.SaveConfig(&m.cfg); err != nil {
		m.log.Warn("cannot back up the configuration; the next startup will fail if the file becomes invalid", "error", err)
	}
}

// findFaults opens the listeners that are closed, and describes each file or setting that does
// not work now, or would not work after a restart.
func (m *Member) findFaults() []string {
	faults := append(m.ports.Check(), m.listeners.Open()...)
	if err := m.cfg.Deliver.Check(); err != nil {
		faults = append(faults, err.Error())
	}
	if _, err := m.cfg.SigningKey(); err != nil {
		faults = append(faults, err.Error())
	}
	if fault := datadir.CheckConfigFile(&m.cfg, m.id); fault != "" {
		faults = append(faults, fault)
	}
	if err := m.checkIdentity(); err != nil {
		replace := mail.ShellCommand("mailraft boundary token --replace", m.cfg.Name)
		faults = append(faults, fmt.Sprintf("%v; replace the member: %s", err, replace))
	}
	faults = append(faults, logbuffer.Stderr.Faults()...)
	return append(faults, m.inventories.FindIMAPFaults()...)
}

// checkIdentity returns an error if a file of the identity is damaged. The member may run for months without reading it.
func (m *Member) checkIdentity() error {
	stored, err := datadir.CheckIdentity(m.cfg.Dir)
	if err != nil {
		return err
	}
	v := m.fsm.View()
	defer v.Close()
	return stored.CheckSecret(v.Tables)
}

// ClosedPorts returns why an SMTP listener is closed, and how many are.
func (m *Member) ClosedPorts() (why string, n int) { return m.ports.Closed() }

func (m *Member) serveSMTP(l net.Listener, d smtpd.Listener) {
	m.work.Go(func() { m.logServeError("SMTP", m.smtp.Serve(l, d)) })
}
