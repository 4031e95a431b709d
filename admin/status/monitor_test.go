package status

import (
	"encoding/json"
	"reflect"
	"regexp"
	"slices"
	"testing"

	"mailraft/admin/api"
)

// fillMarked populates every field of v. Numbers are set to 7, and strings to
// their field name between tildes.
func fillMarked(v reflect.Value, name string) {
	switch kind := v.Kind(); {
	case kind == reflect.String:
		v.SetString("~" + name + "~")
	case v.CanInt():
		v.SetInt(7)
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillMarked(v.Elem(), name)
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillMarked(v.Index(0), name)
	case kind == reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fillMarked(key, name)
		fillMarked(value, name)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case kind == reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() {
				fillMarked(value, v.Type().Name()+"."+field.Name)
			}
		}
	}
}

func TestMonitorGetsNumbersAndOnlyAllowlistedStrings(t *testing.T) {
	var full api.Status
	fillMarked(reflect.ValueOf(&full).Elem(), "")
	st := ForMonitor(full)
	text, err := json.Marshal(st)
	if err != nil {
		t.Fatal(err)
	}
	var seen []string
	for _, m := range regexp.MustCompile(`~([\w.]+)~`).FindAllSubmatch(text, -1) {
		seen = append(seen, string(m[1]))
	}
	slices.Sort(seen)
	seen = slices.Compact(seen)
	if want := slices.Sorted(slices.Values(monitorAllowlist)); !slices.Equal(seen, want) {
		t.Errorf("a monitor sees the text fields\n%q, want\n%q", seen, want)
	}
	if st.Queue.Messages != 7 {
		t.Errorf("%d messages, want 7", st.Queue.Messages)
	}
	if n := st.Databases[0].Copies[0].Replication.Failures; n != 7 {
		t.Errorf("%d failed mailboxes, want 7", n)
	}
}
