package mail

import "testing"

func TestQueueKey(t *testing.T) {
	for _, c := range []struct {
		key            QueueKey
		kind           QueueKind
		database, name string
	}{
		{key: "db/DB1", kind: QueueDatabase, database: "DB1", name: "DB1"},
		{key: "resubmit/DB1", kind: QueueResubmit, database: "DB1", name: "DB1"},
		{key: "relay/smtp://mx:25", kind: QueueRelay, name: "smtp://mx:25"},
		{key: FailQueue},
	} {
		if c.key.Kind() != c.kind || c.key.Database() != c.database || c.key.Name() != c.name {
			t.Errorf("%s: kind %q, database %q, name %q", c.key, c.key.Kind(), c.key.Database(), c.key.Name())
		}
		if !EveryQueue.Covers(c.key) || !c.key.Covers(c.key) {
			t.Errorf("%s cannot be suspended", c.key)
		}
		if got := QueueDatabase.Key("DB1").Covers(c.key); got != (c.database == "DB1") {
			t.Errorf("suspending db/DB1 covers %s: got %t, want the opposite", c.key, got)
		}
	}
	if QueueResubmit.Key("DB1").Covers("db/DB1") {
		t.Error("suspending the resubmit queue also suspends new mail")
	}
}
