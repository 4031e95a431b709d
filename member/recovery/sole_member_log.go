package recovery

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// soleMemberLog contains the log entries with which one member becomes the only member of a boundary: a Raft
// configuration with this member only, and commands. Recover and Restore have no quorum that could commit these
// entries, so they build them here, and write them directly to the log in one transaction.
type soleMemberLog struct {
	at   mail.Time // state machine time of all commands
	logs []*raft.Log
}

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
	command.Stamp(e, l.at) // sets the time, as the leader does for other commands
	l.logs = append(l.logs, &raft.Log{Type: raft.LogCommand, Data: e})
	return nil
}
