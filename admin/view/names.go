package view

import (
	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// AsOf returns the index and time of a state, with which a reply tells how recent it is.
func AsOf(v *tables.View) api.AsOf {
	at := v.Tables.Applied()
	return api.AsOf{Index: at.Index, Time: at.Time}
}

// Names has the names of all members, including former members. The state refers to members by ID, but
// administrators know them by name, and old messages may still refer to a member that is gone.
type Names map[mail.MemberID]string

// NamesOf returns the names of the members in a state. Names of former members include the ID,
// because another member may have the same name now.
func NamesOf(v *tables.View) Names {
	n := Names{}
	for m := range v.Members() {
		n[m.ID] = m.Name
	}
	for f := range v.Formers() {
		if _, ok := n[f.ID]; !ok {
			n[f.ID] = f.Name + " (former, " + f.ID.String() + ")"
		}
	}
	return n
}

// Name returns the name of a member, or its ID if the name is unknown. For 0 it is empty.
func (n Names) Name(id mail.MemberID) string {
	if name, ok := n[id]; ok || id == 0 {
		return name
	}
	return id.String()
}

// Names returns the names of several members.
func (n Names) Names(ids []mail.MemberID) []string {
	list := make([]string, len(ids))
	for i, id := range ids {
		list[i] = n.Name(id)
	}
	return list
}

// Matches reports whether text is the name or the ID of the member.
func (n Names) Matches(id mail.MemberID, text string) bool {
	return id != 0 && (n[id] == text || id.String() == text)
}
