package admin

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
)

func TestOversizedBodyNamesItsLimit(t *testing.T) {
	handler := newServer(admintest.New(t)).API()
	declared := httptest.NewRequest(http.MethodPost, "/v1/import", nil)
	declared.ContentLength = api.MaxBody + 1
	streamed := httptest.NewRequest(http.MethodPost, "/v1/queues/retry", strings.NewReader(strings.Repeat(" ", maxLimitedBody+1)))

	for want, r := range map[string]*http.Request{"64 MiB": declared, "1 MiB": limitRequest(httptest.NewRecorder(), streamed)} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, r)
		if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), "the limit is "+want+"; split") {
			t.Errorf("%s: got %d %s", r.URL, w.Code, w.Body)
		}
	}
}

func TestLargeRequestsRunOneAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{})
		started, finish := make(chan struct{}, 3), make(chan struct{})
		rt := queueLarge(route{handler: func(*call) error {
			started <- struct{}{}
			<-finish
			return nil
		}}, 5)

		unknownLength := io.MultiReader()
		for _, body := range []io.Reader{strings.NewReader("large"), unknownLength, strings.NewReader("tiny")} {
			go s.serve(rt.handler)(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", body))
		}
		synctest.Wait()
		atOnce := len(started)
		close(finish)
		synctest.Wait()
		if atOnce != 2 || len(started) != 3 {
			t.Errorf("%d requests started at once and %d in the end, want 2 and 3", atOnce, len(started))
		}
	})
}

func TestReimport(t *testing.T) {
	b := admintest.New(t)
	c := newClient(t, b)
	ann := api.DocumentMailbox{Address: "ann@example.test", Aliases: []string{"a@example.test"}}
	list := func(more ...api.DocumentMailbox) api.ImportRequest {
		group := api.DocumentGroup{Address: "all@example.test", Members: []string{ann.Address}}
		return api.ImportRequest{Source: "list", Document: api.Document{Mailboxes: append(more, ann), Groups: []api.DocumentGroup{group}}}
	}
	post[api.Change](t, c, "/v1/import", nil, list())

	index := b.Index
	if change := post[api.Change](t, c, "/v1/import", nil, list()); change.Count != 0 || b.Index != index {
		t.Errorf("an unchanged list made %d changes in %d log entries", change.Count, b.Index-index)
	}

	crowded := api.DocumentMailbox{Address: "bob@example.test"}
	for i := range 1001 {
		crowded.Aliases = append(crowded.Aliases, fmt.Sprintf("b%d@example.test", i))
	}
	for want, m := range map[string]api.DocumentMailbox{
		"listed more than once":               ann,
		"belongs to mailbox ann@example.test": {Address: "a@example.test", Aliases: []string{}},
		"all@example.test is a group":         {Address: "bob@example.test", Aliases: []string{"all@example.test"}},
		"too many aliases: the limit is 1000": crowded,
	} {
		if err := c.Post(t.Context(), "/v1/import", nil, list(m), new(api.Change)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
