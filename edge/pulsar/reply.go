package pulsar

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/wire/pulsarpb"
)

// replySuccess responds to a request with SUCCESS.
func (s *session) replySuccess(request uint64) {
	s.out.reply(&pulsarpb.CommandSuccess{RequestId: &request})
}

// refuseRequest logs a refusal and responds with ERROR.
func (s *session) refuseRequest(op operation, request uint64, code pulsarpb.ServerError, text string) {
	s.logRefusal(op, code, errors.New(text))
	s.replyError(request, code, text)
}

// replyError responds to a request with ERROR.
func (s *session) replyError(request uint64, code pulsarpb.ServerError, text string) {
	s.out.reply(&pulsarpb.CommandError{RequestId: &request, Error: &code, Message: &text})
}

// failRequest logs an error of the core and responds with ERROR.
func (s *session) failRequest(op operation, request uint64, err error) {
	code, text := s.reportError(op, err)
	s.replyError(request, code, text)
}

// reportError logs that op failed with err, and returns the code and message for the client.
func (s *session) reportError(op operation, err error) (pulsarpb.ServerError, string) {
	code, text, _ := mapError(err)
	s.logRefusal(op, code, err)
	return code, text
}

// properties converts list to a map. It fails if the keys and values exceed limit bytes in total.
func properties(list []*pulsarpb.KeyValue, limit int) (map[string]string, error) {
	if len(list) == 0 {
		return nil, nil
	}
	size := 0
	m := make(map[string]string, len(list))
	for _, p := range list {
		size += len(p.GetKey()) + len(p.GetValue())
		m[p.GetKey()] = p.GetValue()
	}
	if size > limit {
		return nil, fmt.Errorf("%w: metadata has a max size of %d bytes", edge.ErrBadRequest, limit)
	}
	return m, nil
}

// messageID converts a position to its protocol form.
func messageID(p edge.Position) *pulsarpb.MessageIdData {
	return &pulsarpb.MessageIdData{LedgerId: proto.Uint64(uint64(p.Ledger)), EntryId: proto.Uint64(uint64(p.Entry))}
}

// position is the inverse of messageID.
func position(m *pulsarpb.MessageIdData) edge.Position {
	return edge.Position{Ledger: int64(m.GetLedgerId()), Entry: int64(m.GetEntryId())}
}
