package admin

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
)

func TestAmbiguousBodyIsRejected(t *testing.T) {
	handler := newServer(admintest.New(t)).API()
	for _, c := range []struct{ path, body, want string }{
		{"/v1/directory", `{"dry_run": true, "dry_run": false}`, "dry_run: set twice"},
		{"/v1/directory", `{"next_hops": [{"tls": "verified", "TLS": "off"}]}`, "next_hops[0].TLS: unknown setting"},
		{"/v1/directory", `{} {"dry_run": true}`, "unexpected text"},
		{"/v1/import", `{"document": {"domains": [{"name": "*"}, {"name": "*"}]}}`, "document.domains[1]: describes the same object"},
		{"/v1/requests", `{"database": "DB1", "Recipients": []}`, "Recipients: unknown setting"},
		{"/v1/requests", "{\"database\": \"DB1\",\n\"recipients\": null}", "line 2: recipients is empty"},
	} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, c.path, strings.NewReader(c.body)))
		if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), c.want) {
			t.Errorf("%s: got %d %s, want %q", c.body, w.Code, w.Body, c.want)
		}
	}
}

// Clients encode requests with encoding/json, which represents some types
// differently from the encoding/json/v2 in api.Decode.
func TestEveryRequestFieldCanBeDecoded(t *testing.T) {
	for _, r := range routes {
		if r.request == nil {
			continue
		}
		requestType := reflect.TypeOf(r.request)
		sent, got, want := reflect.New(requestType), reflect.New(requestType).Interface(), reflect.New(requestType).Interface()
		fillFields(sent.Elem())
		body, err := json.Marshal(sent.Interface())
		if err == nil {
			err = json.Unmarshal(body, want)
		}
		if err != nil {
			t.Fatalf("%s: %v", r.pattern, err)
		}
		if err := api.Decode(body, got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v; want %+v", r.pattern, got, err, want)
		}
	}
}

// fillFields gives everything in v a nonzero value, so that it isn't omitted.
func fillFields(v reflect.Value) {
	switch {
	case !v.CanSet():
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	case v.CanFloat():
		v.SetFloat(1)
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString("x")
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillFields(v.Elem())
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillFields(v.Index(0))
	case v.Kind() == reflect.Array:
		fillFields(v.Index(0))
	case v.Kind() == reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fillFields(key)
		fillFields(value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			fillFields(v.Field(i))
		}
	}
}
