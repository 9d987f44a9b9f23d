package admin_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"wayside/edge/admin"
	"wayside/edge/admin/internal/admintest"
	"wayside/edge/broker"
	"wayside/uplink/api"
)

// fakeUplink notes what it is asked.
type fakeUplink struct {
	asked string
	rate  int64
	wrong []string
}

func (f *fakeUplink) Routes() (api.Routes, error) {
	return api.Routes{RateLimit: f.rate, Routes: []api.RouteStatus{{Name: "a"}}}, nil
}

func (f *fakeUplink) Pause(_ context.Context, route string) error {
	f.asked += "pause " + route + ","
	return nil
}

func (f *fakeUplink) Resume(context.Context, string) error { return admin.Refuse("no route b") }

func (f *fakeUplink) SetRate(rate int64) error {
	f.rate = rate
	return nil
}

func (f *fakeUplink) Reload(context.Context) (api.ReloadResult, error) {
	if f.rate == 7 {
		return api.ReloadResult{}, errors.New("odd")
	}
	if f.wrong != nil {
		return api.ReloadResult{}, admin.Unprocessable(f.wrong)
	}
	return api.ReloadResult{From: "f", Waiting: []string{"k"}}, nil
}

func (f *fakeUplink) Parked(_ context.Context, q api.DeadLetterQuery) (api.DeadLetterPage, error) {
	f.asked += fmt.Sprintf("list %+v,", q)
	return api.DeadLetterPage{Messages: []api.DeadLetter{}, Next: "1:2"}, nil
}

func (f *fakeUplink) ShowParked(_ context.Context, topic, id string) (api.DeadLetter, error) {
	return api.DeadLetter{ID: id, DeadLetterTopic: topic}, nil
}

func (f *fakeUplink) RetryParked(_ context.Context, _, id string) (api.RetryResult, error) {
	return api.RetryResult{Reason: "no " + id}, nil
}

func (f *fakeUplink) DropParked(_ context.Context, topic string, ids []string) error {
	f.asked += fmt.Sprint("drop ", topic, ids)
	return nil
}

func (f *fakeUplink) Forget(_ context.Context, route string) (api.OrphanedRoute, error) {
	return api.OrphanedRoute{Name: route, Topics: 2}, nil
}

func TestUplink(t *testing.T) {
	fake := &fakeUplink{}
	s, _ := admintest.NewServer(t, func(o *admin.Options, _ *broker.Options) { o.Uplink = fake })
	ask := func(method, path, body string, status int, want string) {
		t.Helper()
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(method, api.Path+path, strings.NewReader(body)))
		if w.Code != status || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s %s %s: %d %s", method, path, body, w.Code, w.Body)
		}
	}
	ask("POST", "/pause", `{"route":"a"}`, http.StatusNoContent, "")
	ask("POST", "/pause", "", http.StatusNoContent, "")
	ask("POST", "/resume", `{"route":"b"}`, http.StatusConflict, `{"reason":"no route b"}`)
	ask("POST", "/rate", `{"rate":-1}`, http.StatusPreconditionFailed, "not negative")
	ask("POST", "/rate", `{"rate":5}`, http.StatusNoContent, "")
	ask("GET", "/routes", "", http.StatusOK, `{"rateLimit":5,"routes":[{"name":"a"`)
	ask("POST", "/reload", "", http.StatusOK, `{"from":"f","waiting":["k"]}`)
	fake.wrong = []string{"one", "two"}
	ask("POST", "/reload", "", http.StatusUnprocessableEntity, `{"reason":"one\ntwo"}`)
	ask("POST", "/rate", `{"rate":7}`, http.StatusNoContent, "")
	ask("POST", "/reload", "", http.StatusInternalServerError, "Internal error")
	ask("GET", "/pause", "", http.StatusMethodNotAllowed, "")
	ask("POST", "/pause", "[", http.StatusBadRequest, "Body is not")
	ask("POST", "/routes/delete", `{"route":"a"}`, http.StatusOK, `{"name":"a","topics":2,"messages":0,"bytes":0}`)
	ask("GET", "/dlq?n=5&topic=t&from=1:0&reason=a+b", "", http.StatusOK, `{"messages":[],"next":"1:2"}`)
	ask("GET", "/dlq?n=0", "", http.StatusPreconditionFailed, "n has to be")
	ask("GET", "/dlq/show?id=1:2&topic=t", "", http.StatusOK, `{"id":"1:2","deadLetterTopic":"t"`)
	ask("POST", "/dlq/retry", `{"ids":["1:2"]}`, http.StatusOK, `{"reason":"no 1:2"}`)
	ask("POST", "/dlq/retry", `{}`, http.StatusPreconditionFailed, "One id")
	ask("POST", "/dlq/drop", `{"topic":"t","ids":["1:2","1:3"]}`, http.StatusNoContent, "")
	if fake.asked != "pause a,pause ,list {Topic:t At: From:1:0 Limit:5 Reason:a b},drop t[1:2 1:3]" {
		t.Errorf("asked: %s", fake.asked)
	}
}
