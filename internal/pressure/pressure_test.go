package pressure

import (
	"encoding/json"
	"reflect"
	"testing"
)

func TestMeter(t *testing.T) {
	type step struct {
		value int64
		level Level
		left  int64
	}
	for name, c := range map[string]struct {
		meter Meter
		steps []step
	}{
		"rising": {Meter{Medium: 100, High: 200}, []step{
			{0, Normal, 100}, {99, Normal, 1}, {100, Medium, 100}, {95, Medium, 105}, {90, Medium, 110}, {89, Normal, 11}, {95, Normal, 5},
			{200, High, 0}, {1 << 60, High, 0}, {180, High, 0}, {179, Medium, 21}, {199, Medium, 1}, {0, Normal, 100},
		}},
		"falling": {Meter{Medium: 2000, High: 1000, LowerIsWorse: true}, []step{
			{1 << 60, Normal, 1<<60 - 2000}, {2000, Normal, 0}, {1999, Medium, 999}, {2199, Medium, 1199}, {2200, Normal, 200},
			{1000, Medium, 0}, {999, High, 0}, {1099, High, 0}, {1100, Medium, 100}, {0, High, 0}, {5000, Normal, 3000},
		}},
		"unknown value": {Meter{Medium: 100, High: 200}, []step{{300, High, 0}, {-1, Normal, 0}, {95, Normal, 5}}},
	} {
		for i, s := range c.steps {
			got := c.meter.Update(s.value)
			if want := (Resource{Value: s.value, Medium: c.meter.Medium, High: c.meter.High, Level: s.level, Headroom: s.left}); got != want {
				t.Errorf("%s, step %d: got %+v, want %+v", name, i, got, want)
			}
		}
	}
}

func TestWorstResourceDeterminesPressure(t *testing.T) {
	disk := Meter{Name: "disk", Medium: 2000, High: 1000, LowerIsWorse: true}
	memory := Meter{Name: "memory", Medium: 100, High: 200}
	queue := Meter{Name: "queue", Medium: 10, High: 20}
	for _, c := range []struct {
		disk, memory, queue int64
		level               Level
		reason              string
	}{
		{5000, 1, 1, Normal, ""},
		{1500, 1, 1, Medium, "disk: 1500 bytes free, medium threshold is 2000"},
		{1500, 300, 1, High, "memory: 300 bytes in use, high threshold is 200"},
		{5000, 1, 25, High, "queue: 25, high threshold is 20"},
	} {
		p := Of(disk.Update(c.disk), memory.Update(c.memory), queue.Update(c.queue))
		if p.Level != c.level {
			t.Errorf("%+v: got level %s", c, p.Level)
		}
		if p.Reason() != c.reason {
			t.Errorf("%+v: got reason %q", c, p.Reason())
		}
	}
}

func TestPressureAsJSON(t *testing.T) {
	queue := Meter{Name: "queue", Medium: 10, High: 20}
	p := Of(queue.Update(12))
	text, err := json.Marshal(p)
	if err != nil {
		t.Fatal(err)
	}
	if want := `{"level":"medium","resources":[{"name":"queue","value":12,"medium":10,"high":20,"level":"medium","headroom":8}]}`; string(text) != want {
		t.Errorf("encoded as %s, want %s", text, want)
	}
	var decoded Pressure
	if err := json.Unmarshal(text, &decoded); err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(decoded, p) {
		t.Errorf("decoded as %+v, want %+v", decoded, p)
	}
	if err := json.Unmarshal([]byte(`{"level":"huge"}`), new(Pressure)); err == nil {
		t.Error("an unknown level was accepted")
	}
}
