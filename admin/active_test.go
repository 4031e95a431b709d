package admin

import (
	"errors"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

func TestActiveCopy(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	a := get[api.ActiveCopy](t, c, "/v1/databases/db1/active", "after", "0", "wait", "5m")
	if a.Database != "DB1" || a.Activation != 1 || a.Copy != "a" || a.Address != "lmtp://127.0.0.1:24" || a.Index != b.Index {
		t.Errorf("initial request: got %+v, want copy a in activation 1", a)
	}
	if a = get[api.ActiveCopy](t, c, "/v1/databases/DB1/active", "after", "1"); a.Activation != 1 {
		t.Errorf("without a wait: got %+v, want activation 1", a)
	}
	if a = get[api.ActiveCopy](t, c, "/v1/databases/DB1/active", "after", "1", "wait", "1ms"); a.Activation != 1 {
		t.Errorf("after the wait timed out: got %+v, want activation 1", a)
	}
	for _, q := range [][]string{{"after", "x"}, {"wait", "1h"}, {"wait", "soon"}, {"after", "-1"}} {
		var p *api.Problem
		if err := c.Get(t.Context(), "/v1/databases/DB1/active", query(q...), new(any)); !errors.As(err, &p) || p.Status != 400 {
			t.Errorf("%v: %v", q, err)
		}
	}
	var p *api.Problem
	if err := c.Get(t.Context(), "/v1/databases/DB9/active", query("wait", "1m"), new(any)); !errors.As(err, &p) || p.Status != 404 {
		t.Errorf("no such database: %v", err)
	}
}

func TestPollEndsWhenDatabaseIsRemovedOrMemberStops(t *testing.T) {
	b := admintest.New(t)
	b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "x", Addr: "maildir:/x"}}})
	s := newServer(b)
	c := clientOf(t, s)
	poll := func(database string) <-chan error {
		done := make(chan error, 1)
		go func() {
			var a api.ActiveCopy
			err := c.Get(t.Context(), "/v1/databases/"+database+"/active", query("after", "1", "wait", "5m"), &a)
			if err == nil && a.Activation != 1 {
				err = errors.New("wrong activation number")
			}
			done <- err
		}()
		return done
	}
	gone, stopped := poll("DB2"), poll("DB1")
	b.Must(command.KindDatabase, command.DatabaseChange{Op: "remove", Name: "DB2"})
	var p *api.Problem
	if err := <-gone; !errors.As(err, &p) || p.Status != 404 {
		t.Errorf("after removing the database: got %v, want status 404", err)
	}
	select {
	case err := <-stopped:
		t.Errorf("poll returned before an activation: %v", err)
	default:
	}
	s.Stop()
	s.Stop()
	if err := <-stopped; err != nil {
		t.Errorf("after stopping the server: %v", err)
	}
}
