package frontends

import (
	"maps"
	"slices"
	"sync"
	"time"

	"mailraft/internal/mail"
)

// Problems has the problems that the front ends have reported last. Only members report to "mailraft status",
// so each member passes on the problems of the front ends that are connected to it.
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

// A front end faces the Internet, so it may add only a few short lines to the status.
const (
	problemsMax    = 10
	problemTextMax = 500
)

func (p *Problems) record(name string, texts []string) {
	var problems []string
	for _, text := range texts[:min(len(texts), problemsMax)] {
		problems = append(problems, mail.CleanText(text, problemTextMax))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.reports == nil {
		p.reports = map[string]report{}
	}
	p.reports[name] = report{at: time.Now(), problems: problems}
}

// List returns the problems of the front ends that are connected.
func (p *Problems) List() (list []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(p.reports)) {
		r := p.reports[name]
		if time.Since(r.at) > reportLife {
			delete(p.reports, name)
			continue
		}
		for _, text := range r.problems {
			list = append(list, "front end "+name+": "+text)
		}
	}
	return list
}
