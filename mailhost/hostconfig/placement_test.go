package hostconfig

import (
	"slices"
	"testing"

	"mailraft/admin/api"
)

func TestPlacementListsAReplacedServerOnce(t *testing.T) {
	db := api.Database{Copies: []api.DatabaseCopy{
		{Name: "a", Addr: "lmtp://192.0.2.1:24"},
		{Name: "b", Addr: "lmtp://192.0.2.2:24"},
	}}
	a, b := Server{Copy: "a", Addr: "192.0.2.1"}, Server{Copy: "b", Addr: "192.0.2.2"}
	survivor := api.MemberInfo{Name: "mbx1", Address: "192.0.2.1:7000", State: api.MemberUp}
	retired := api.MemberInfo{Name: "mbx2", Address: "192.0.2.2:7000", State: api.MemberRetired}
	successor := api.MemberInfo{Name: "mbx2", Address: "192.0.2.2:7000", State: api.MemberUp}

	for name, c := range map[string]struct {
		members []api.MemberInfo
		self    string
		want    Servers
	}{
		"on the survivor":   {members: []api.MemberInfo{survivor, retired, successor}, self: "mbx1", want: Servers{a, b}},
		"on the new server": {members: []api.MemberInfo{survivor, successor, retired}, self: "mbx2", want: Servers{b, a}},
		"not yet replaced":  {members: []api.MemberInfo{survivor, retired}, self: "mbx1", want: Servers{a, b}},
	} {
		status := api.Status{Databases: []api.Database{db}, Members: c.members}
		if got := FindPlacement(t.Context(), status, c.self).Servers; !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
