package frontends

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// Problems has the problems that the front ends have reported last.
type Problems struct {
	mu      sync.Mutex
	reports map[string]report // by the name of the front end
}

type report struct {
	at       time.Time
	problems []string
}

// reportLife is how long a report counts. Front ends send one every second.
const reportLife = 10 * time.Second

func (f *Problems) record(name string, problems []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.reports == nil {
		f.reports = map[string]report{}
	}
	f.reports[name] = report{at: time.Now(), problems: problems}
}

// List returns the problems of the front ends that are connected.
func (f *Problems) List() (list []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(f.reports)) {
		r := f.reports[name]
		if time.Since(r.at) > reportLife {
			delete(f.reports, name)
			continue
		}
		for _, text := range r.problems {
			list = append(list, "front end "+name+": "+text)
		}
	}
	return list
}
