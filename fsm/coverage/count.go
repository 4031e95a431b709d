package coverage

import "mailraft/fsm/tables"

// countRows is how many rows Count reads between two calls of pause.
const countRows = 1000

// Count builds the sums of the kept deliveries, by database and time, from the state that open returns. That is
// necessary after a start or a snapshot, because the sums are only in memory. Reading all deliveries takes long, so
// entries are applied meanwhile: Follow collects their changes, and Count adds them at the end.
//
// Count calls pause regularly, so that the caller can limit the processor time, and ends if pause returns
// an error. If the state is replaced meanwhile, the sums stay incomplete, and the caller must call Count
// again.
func (s *Sums) Count(open func() *tables.View, pause func() error) error {
	c := &count{}
	s.mu.Lock()
	s.complete, s.databases = false, nil
	s.count = c
	s.mu.Unlock()

	v := open() // only now that Follow collects the changes, so that none is missed
	defer v.Close()
	counted := Sums{databases: map[string]*series{}}
	if err := counted.addRows(v, pause); err != nil {
		s.Reset()
		return err
	}

	// Publish the sums, and add the changes that were applied during the count.
	index := v.Applied().Index
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.count != c { // Reset was called
		return nil
	}
	s.complete, s.databases = true, counted.databases
	s.counted = index
	s.count = nil
	for _, x := range c.commits { // the view includes the changes up to index
		if x.index > index {
			s.apply(x.changes...)
		}
	}
	return nil
}

// addRows adds all deliveries of a view.
func (s *Sums) addRows(v *tables.View, pause func() error) error {
	// The deliveries are counted in the index, which has them in the order of their times, because a series can only
	// divide deliveries into small intervals (spans) if it gets them in that order.
	n := 0
	for k := range v.ScanPrefix(tables.Tab(tables.TabSafetyNet)) {
		s.apply(tables.HeldChange{Key: k})
		if n++; n%countRows == 0 {
			if err := pause(); err != nil {
				return err
			}
		}
	}

	// Their sizes are in the messages. Reading all messages in their own order takes a third of the time that looking up
	// each delivery would take.
	for row := range v.HeldRows() {
		for i := range row.Recipients {
			if r := &row.Recipients[i]; r.Held() {
				s.seriesOf(string(tables.HeldPrefix(r.Database))).change(r.Done, 0, row.Content.Size)
			}
		}
		if n++; n%countRows == 0 {
			if err := pause(); err != nil {
				return err
			}
		}
	}
	return nil
}
