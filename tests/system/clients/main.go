// Calls a server through the generated Go client, and prints what the client has decoded as JSON.
//
//	SERVER=URL CA=FILE TOKEN=TEXT main VERB [ARGUMENT]...
package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"os"
	"reflect"
	"strings"
	"time"

	"example/slotkeeper"
)

var ctx = context.Background()

func must[Value any](value Value, err error) Value {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect() *slotkeeper.ClientWithResponses {
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("CA"))))
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: authorities}}
	secure := slotkeeper.WithHTTPClient(&http.Client{Transport: transport, Timeout: time.Minute})

	withToken := slotkeeper.WithRequestEditorFn(func(_ context.Context, request *http.Request) error {
		request.Header.Set("Authorization", "Bearer "+os.Getenv("TOKEN"))
		return nil
	})
	return must(slotkeeper.NewClientWithResponses(os.Getenv("SERVER"), secure, withToken))
}

// get calls the GET operation with this id, with these path parameters and no others.
func get(client *slotkeeper.ClientWithResponses, operation string, path []string) any {
	name := ""
	for word := range strings.SplitSeq(operation, "_") {
		name += strings.ToUpper(word[:1]) + word[1:]
	}
	method := reflect.ValueOf(client).MethodByName(name + "WithResponse")

	arguments := []reflect.Value{reflect.ValueOf(ctx)}
	for _, text := range path {
		// A parameter can have a type of its own, such as a UUID.
		parameter := reflect.New(method.Type().In(len(arguments)))
		err := json.Unmarshal(must(json.Marshal(text)), parameter.Interface())
		arguments = append(arguments, must(parameter, err).Elem())
	}
	for len(arguments) < method.Type().NumIn()-1 {
		arguments = append(arguments, reflect.Zero(method.Type().In(len(arguments))))
	}

	results := method.Call(arguments)
	err, _ := results[1].Interface().(error)
	return must(results[0].Interface(), err)
}

func request() slotkeeper.AllocationRequest {
	profile := slotkeeper.Profile{CpuCores: &slotkeeper.Profile_CpuCores{}, TaskHeapMemory: &slotkeeper.Profile_TaskHeapMemory{}}
	err := errors.Join(profile.CpuCores.FromProfileCpuCores1("500m"), profile.TaskHeapMemory.FromProfileTaskHeapMemory0(2<<30))
	return slotkeeper.AllocationRequest{Slots: 2, Profile: must(&profile, err)}
}

func kinds(page *slotkeeper.PageAllocationDetails) map[string]string {
	found := map[string]string{}
	for _, item := range page.Items {
		if ended := must(item.AsEndedAllocation()); ended.State == slotkeeper.EndedEnded {
			found[ended.AllocationId.String()] = "ended"
		} else {
			found[must(item.AsAllocation()).AllocationId.String()] = "live"
		}
	}
	return found
}

func call(client *slotkeeper.ClientWithResponses, verb string, words []string) any {
	switch verb {
	case "settings":
		return must(client.GetSettingsWithResponse(ctx, nil))
	case "allocate":
		key := slotkeeper.AllocateParams{IdempotencyKey: &words[1]}
		return must(client.AllocateWithResponse(ctx, words[0], &key, request()))
	case "allocations", "kinds":
		filter := slotkeeper.ListJobAllocationsParams{}
		if len(words) > 1 {
			filter.State = new(slotkeeper.ListedState(words[1]))
		}
		return must(client.ListJobAllocationsWithResponse(ctx, words[0], &filter))
	case "set-weight":
		return must(client.PatchQueueWithResponse(ctx, words[0], nil, slotkeeper.PatchQueue{Weight: new(int32(3))}))
	case "reset-maximum":
		patch := strings.NewReader(`{"maximum": null}`)
		return must(client.PatchQueueWithBodyWithResponse(ctx, words[0], nil, "application/json", patch))
	case "set-priority":
		return must(client.PatchJobWithResponse(ctx, words[0], nil, slotkeeper.PatchJob{Priority: new(int32(5))}))
	case "put-chunk":
		chunk := bytes.NewReader(must(os.ReadFile(words[1])))
		return must(client.PutChunkWithBodyWithResponse(ctx, words[0], nil, "application/octet-stream", chunk))
	default:
		return get(client, verb, words)
	}
}

func main() {
	response := reflect.ValueOf(call(connect(), os.Args[1], os.Args[2:])).Elem()

	decoded := response.FieldByName("JSON200")
	if decoded.IsNil() {
		decoded = response.FieldByName("ApplicationproblemJSONDefault")
	} else if os.Args[1] == "kinds" {
		decoded = reflect.ValueOf(kinds(decoded.Interface().(*slotkeeper.PageAllocationDetails)))
	}
	must(os.Stdout.Write(must(json.Marshal(decoded.Interface()))))
}
