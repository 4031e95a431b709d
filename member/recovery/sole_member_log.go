package recovery

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// soleMemberLog contains the log entries with which one member becomes the only
// member of a boundary: a Raft configuration with this member only, and commands.
// They are written in one transaction.
type soleMemberLog struct {
	at   mail.Time // state machine time of all commands
	logs []*raft.Log
}

func newSoleMemberLog(member tables.Member, at mail.Time) *soleMemberLog {
	servers := []raft.Server{{ID: raft.ServerID(member.ID.String()), Address: raft.ServerAddress(member.Addr)}}
	return &soleMemberLog{at: at, logs: []*raft.Log{{Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(raft.Configuration{Servers: servers})}}}
}

func (o *soleMemberLog) addCommand(k command.Kind, body any) error {
	e, err := command.Encode(k, body)
	if err != nil {
		return err
	}
	command.Stamp(e, o.at)
	o.logs = append(o.logs, &raft.Log{Type: raft.LogCommand, Data: e})
	return nil
}

// markLost adds commands that mark messages as lost, because no member has their
// content.
func (o *soleMemberLog) markLost(ids []mail.ID, by, reason string) error {
	for some := range slices.Chunk(ids, command.ContentLostMax) {
		if err := o.addCommand(command.KindContentLost, command.ContentLost{IDs: some, By: by, Reason: reason}); err != nil {
			return err
		}
	}
	return nil
}
