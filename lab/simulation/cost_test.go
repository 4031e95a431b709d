package simulation

import (
	"fmt"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
)

// A message that isn't batched with others costs each member three syncs: one
// for the content, one for the entry that accepts it, and one for the entry
// that reports its delivery. Ticks, discards and state syncs are periodic, so
// their cost is shared between messages.
func TestMessageNeedsFewSyncs(t *testing.T) {
	inIdleWorld(t, func(t *testing.T, w *world) {
		const messages, perMessage, shared = 20, 3, 18
		for _, m := range w.machines {
			m.currentDisk().syncs.Store(0)
		}
		to, body := []string{"anna@example.test"}, []byte("text\r\n")
		for n := range messages {
			s := &submission{message: n, messageID: fmt.Sprintf("<%d@simulation>", n), sum: xxhash.Sum64(body), rcpts: to}
			w.submit(w.machines[0], s, body)
			time.Sleep(100 * time.Millisecond)
		}
		for _, m := range w.machines {
			syncs := m.currentDisk().syncs.Load()
			t.Logf("%s synced %d times for %d messages", m.name, syncs, messages)
			if least, most := int64(messages), int64(messages*perMessage+shared); syncs < least || syncs > most {
				t.Errorf("want %d to %d syncs", least, most)
			}
		}
	})
}
