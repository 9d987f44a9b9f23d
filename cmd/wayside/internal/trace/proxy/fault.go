package proxy

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"wayside/edge/setting"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Fault is an action and the frames that it applies to.
type Fault struct {
	command string
	nth     int     // 0 for all
	percent float64 // of the frames

	text   string // the action as written
	action string // without its argument
	delay  time.Duration
	code   pulsarpb.ServerError
}

// ParseFault parses COMMAND[#N|%PERCENT]:ACTION.
func ParseFault(spec string) (f Fault, err error) {
	frames, action, ok := strings.Cut(spec, ":")
	if !ok {
		return f, errors.New("expected COMMAND[#N|%PERCENT]:ACTION, such as SEND_RECEIPT#3:drop")
	}
	f = Fault{command: frames, percent: 100, text: action}
	if command, n, ok := strings.Cut(frames, "#"); ok {
		f.command = command
		if f.nth, err = strconv.Atoi(n); err != nil || f.nth < 1 {
			return f, fmt.Errorf("expected a number from 1 after #, got %q", n)
		}
	} else if command, percent, ok := strings.Cut(frames, "%"); ok {
		f.command = command
		if f.percent, err = strconv.ParseFloat(percent, 64); err != nil || !(f.percent > 0 && f.percent <= 100) {
			return f, fmt.Errorf("expected a percentage above 0 and up to 100 after %%, got %q", percent)
		}
	}
	f.command = strings.ToUpper(f.command)
	if _, err := lookUp("command", f.command, pulsarpb.BaseCommand_Type_value); err != nil {
		return f, err
	}
	err = f.parseAction()
	return f, err
}

func (f *Fault) parseAction() (err error) {
	action, argument, hasArgument := strings.Cut(f.text, "=")
	f.action = action
	switch {
	case action == "delay":
		if f.delay, err = time.ParseDuration(argument); err != nil || f.delay <= 0 {
			return errors.New("delay needs a positive duration, such as delay=2s")
		}
	case action == "error":
		if !slices.Contains(refusable, f.command) {
			return fmt.Errorf("error applies only to %s", strings.Join(refusable, ", "))
		}
		code, err := lookUp("error code", argument, pulsarpb.ServerError_value)
		f.code = pulsarpb.ServerError(code)
		return err
	case action == "corrupt" && f.command != "SEND" && f.command != "MESSAGE":
		return errors.New("corrupt applies only to SEND and MESSAGE, which have a payload")
	case hasArgument || !slices.Contains([]string{"drop", "close", "twice", "corrupt"}, action):
		return fmt.Errorf("unknown action %q; expected delay=DURATION, drop, close, twice, corrupt or error=CODE", f.text)
	}
	return nil
}

func lookUp(kind, name string, values map[string]int32) (int32, error) {
	if v, ok := values[name]; ok {
		return v, nil
	}
	names := slices.Sorted(maps.Keys(values))
	if similar := setting.Suggest(name, names); similar != "" {
		return 0, fmt.Errorf("unknown %s %q; did you mean %s?", kind, name, similar)
	}
	return 0, fmt.Errorf("unknown %s %q; expected one of %s", kind, name, strings.Join(names, ", "))
}

// injector decides which frames a Fault applies to. Each has its own random sequence, so that a
// seed repeats a run even if other commands interleave differently.
type injector struct {
	Fault
	seen   int
	random *rand.Rand
}

func (in *injector) applies(command string) bool {
	if command != in.command {
		return false
	}
	in.seen++
	return (in.nth == 0 || in.nth == in.seen) && in.random.Float64()*100 < in.percent
}

// refusable lists the commands that refusal can answer.
var refusable = []string{
	"CONNECT", "LOOKUP", "PARTITIONED_METADATA", "PRODUCER", "SEND", "CLOSE_PRODUCER", "SUBSCRIBE", "ACK", "SEEK",
	"UNSUBSCRIBE", "CLOSE_CONSUMER", "GET_LAST_MESSAGE_ID", "GET_TOPICS_OF_NAMESPACE",
}

// refusal returns the frame with which a broker refuses a request, or nil for an ACK that expects
// no response.
func refusal(s *wire.Summary, code pulsarpb.ServerError, text string) []byte {
	request := s.Request
	if request == nil { // of CONNECT
		request = new(^uint64(0))
	}
	answer := wire.Wrap(&pulsarpb.CommandError{RequestId: request, Error: &code, Message: &text})
	switch s.Command {
	case "SEND":
		answer = wire.Wrap(&pulsarpb.CommandSendError{ProducerId: s.Producer, SequenceId: new(uint64(max(int64(s.Sequence), int64(s.Highest)))), Error: &code, Message: &text})
	case "LOOKUP":
		answer = wire.Wrap(&pulsarpb.CommandLookupTopicResponse{
			RequestId: request, Response: pulsarpb.CommandLookupTopicResponse_Failed.Enum(), Error: &code, Message: &text,
		})
	case "PARTITIONED_METADATA":
		answer = wire.Wrap(&pulsarpb.CommandPartitionedTopicMetadataResponse{
			RequestId: request, Response: pulsarpb.CommandPartitionedTopicMetadataResponse_Failed.Enum(), Error: &code, Message: &text,
		})
	case "ACK":
		if s.Request == nil {
			return nil
		}
		answer = wire.Wrap(&pulsarpb.CommandAckResponse{ConsumerId: s.Consumer, RequestId: request, Error: &code, Message: &text})
	}
	frame, _ := wire.AppendCommand(nil, answer) // nil if the request lacked a required field
	return frame
}
