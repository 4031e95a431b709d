package view

import (
	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// AsOf returns the log index and time of v. API responses include them to show
// how fresh the data is.
func AsOf(v *tables.View) api.AsOf {
	at := v.Tables.Applied()
	return api.AsOf{Index: at.Index, Time: at.Time}
}

// Names maps member IDs, which the state uses, to the names that administrators
// know. It includes former members, because old messages may still refer to
// them.
type Names map[mail.MemberID]string

// NamesOf returns the names of v's current and former members. A former
// member's name includes its ID, since the name may have been reused.
func NamesOf(v *tables.View) Names {
	n := Names{}
	for m := range v.Members() {
		n[m.ID] = m.Name
	}
	for f := range v.FormerMembers() {
		if _, ok := n[f.ID]; !ok {
			n[f.ID] = f.Name + " (former, " + f.ID.String() + ")"
		}
	}
	return n
}

// Name returns a member's name, falling back to its ID if the name is unknown.
// It returns "" if id is 0.
func (n Names) Name(id mail.MemberID) string {
	if name, ok := n[id]; ok || id == 0 {
		return name
	}
	return id.String()
}

// Names returns the Name of each member in ids.
func (n Names) Names(ids []mail.MemberID) []string {
	list := make([]string, len(ids))
	for i, id := range ids {
		list[i] = n.Name(id)
	}
	return list
}

// Matches reports whether text is the member's name or ID. It returns false if id is 0.
func (n Names) Matches(id mail.MemberID, text string) bool {
	return id != 0 && (n[id] == text || id.String() == text)
}
