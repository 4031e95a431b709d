package status

import (
	"testing"

	"mailraft/admin/api"
)

func TestAdviseOtherCopy(t *testing.T) {
	for _, tt := range []struct {
		replication *api.Replication
		want        bool
	}{
		{replication: nil, want: true},
		{replication: &api.Replication{}, want: true},
		{replication: &api.Replication{MayBeEmpty: true}},
		{replication: &api.Replication{Unseeded: true}},
	} {
		passive := api.DatabaseCopy{Name: "b", Health: &api.CopyHealth{Healthy: true}, Replication: tt.replication}
		d := &api.Database{Name: "DB1", Active: "a", Copies: []api.DatabaseCopy{passive}}
		if got := len(adviseOtherCopy(d)) > 0; got != tt.want {
			t.Errorf("%+v: activation suggested: %t, want %t", tt.replication, got, tt.want)
		}
	}
}
