package recovery

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// soleMemberLog builds the log entries that make one member the cluster's only
// member: a Raft configuration followed by commands. Recover and Restore have
// no quorum to commit these entries, so they write them directly to the log in
// one transaction.
type soleMemberLog struct {
	at   mail.Time // state machine timestamp for all commands
	logs []*raft.Log
}

// newSoleMemberLog starts a log with the configuration entry that makes member
// the only voter. Commands added to it will have the timestamp at.
func newSoleMemberLog(member tables.Member, at mail.Time) *soleMemberLog {
	servers := []raft.Server{{ID: raft.ServerID(member.ID.String()), Address: raft.ServerAddress(member.ID.Contact(member.Addr))}}
	config := raft.EncodeConfiguration(raft.Configuration{Servers: servers})
	return &soleMemberLog{at: at, logs: []*raft.Log{{Type: raft.LogConfiguration, Data: config}}}
}

func (l *soleMemberLog) addCommand(k command.Kind, body any) error {
	e, err := command.Encode(k, body)
	if err != nil {
		return err
	}
	command.SetTimestamp(e, l.at) // normally done by the leader
	l.logs = append(l.logs, &raft.Log{Type: raft.LogCommand, Data: e})
	return nil
}
