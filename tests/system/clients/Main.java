import java.io.File;
import java.io.InputStream;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.regex.Pattern;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.AllocationsApi;
import org.openapitools.client.api.JobsApi;
import org.openapitools.client.api.QueuesApi;
import org.openapitools.client.api.SettingsApi;
import org.openapitools.client.api.StoreApi;
import org.openapitools.client.model.AllocationRequest;
import org.openapitools.client.model.EndedAllocation;
import org.openapitools.client.model.ListedState;
import org.openapitools.client.model.PageAllocationDetails;
import org.openapitools.client.model.PatchJob;
import org.openapitools.client.model.PatchQueue;
import org.openapitools.client.model.Problem;
import org.openapitools.client.model.Profile;
import org.openapitools.client.model.ProfileCpuCores;
import org.openapitools.client.model.ProfileManagedMemory;

/**
 * Calls a server through the generated Java client, and prints what the client has decoded as JSON.
 *
 * <pre>SERVER=URL CA=FILE TOKEN=TEXT java Main VERB [ARGUMENT]...</pre>
 */
public final class Main {
    private Main() {}

    private static ApiClient connect() throws Exception {
        KeyStore authorities = KeyStore.getInstance(KeyStore.getDefaultType());
        authorities.load(null, null);
        try (InputStream file = Files.newInputStream(Path.of(System.getenv("CA")))) {
            authorities.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(file));
        }
        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(authorities);
        SSLContext tls = SSLContext.getInstance("TLS");
        tls.init(null, trust.getTrustManagers(), null);

        HttpClient.Builder http = HttpClient.newBuilder().sslContext(tls);
        return new ApiClient(http, ApiClient.createDefaultObjectMapper(), System.getenv("SERVER"))
                .setReadTimeout(Duration.ofMinutes(1))
                .setRequestInterceptor(request -> request.header("Authorization", "Bearer " + System.getenv("TOKEN")));
    }

    private static Object allocate(ApiClient client, String job, String key) throws ApiException {
        Profile profile = new Profile()
                .cpuCores(new ProfileCpuCores("500m"))
                .taskHeapMemory(new ProfileManagedMemory(2L << 30));
        return new AllocationsApi(client).allocate(job, new AllocationRequest().slots(2).profile(profile), key, null);
    }

    private static PageAllocationDetails allocations(ApiClient client, String[] words) throws ApiException {
        ListedState state = words.length > 1 ? ListedState.fromValue(words[1]) : null;
        return new AllocationsApi(client).listJobAllocations(words[0], null, null, state, null, null, null, null, null);
    }

    private static Map<Object, String> kinds(PageAllocationDetails page) {
        Map<Object, String> kinds = new HashMap<>();
        for (var item : page.getItems()) {
            if (item.getActualInstance() instanceof EndedAllocation) {
                kinds.put(item.getEndedAllocation().getAllocationId(), "ended");
            } else {
                kinds.put(item.getAllocation().getAllocationId(), "live");
            }
        }
        return kinds;
    }

    /** The generated method sends the file's name in place of its bytes, so an interceptor supplies them. */
    private static Object putChunk(ApiClient client, String id, File chunk) throws Exception {
        HttpRequest.BodyPublisher bytes = HttpRequest.BodyPublishers.ofFile(chunk.toPath());
        client.setRequestInterceptor(client.getRequestInterceptor().andThen(request -> request.PUT(bytes)));
        return new StoreApi(client).putChunk(id, chunk, null, null, null);
    }

    /** Calls the GET operation with this id, with these path parameters and no others. */
    private static Object get(ApiClient client, String operation, String[] path) throws Throwable {
        Method method = find(Pattern.compile("_(.)").matcher(operation).replaceAll(word -> word.group(1).toUpperCase()));
        Object[] arguments = new Object[method.getParameterCount()];
        for (int index = 0; index < path.length; index++) {
            // A parameter can have a type of its own, such as a UUID.
            arguments[index] = client.getObjectMapper().convertValue(path[index], method.getParameterTypes()[index]);
        }

        try {
            return method.invoke(method.getDeclaringClass().getConstructor(ApiClient.class).newInstance(client), arguments);
        } catch (InvocationTargetException failure) {
            throw failure.getCause();
        }
    }

    private static Method find(String name) throws Exception {
        File folder = new File(JobsApi.class.getResource("JobsApi.class").toURI()).getParentFile();
        for (String file : folder.list()) {
            for (Method method : Class.forName(JobsApi.class.getPackageName() + "." + file.split("\\.")[0]).getMethods()) {
                if (method.getName().equals(name)) {
                    return method;
                }
            }
        }
        throw new NoSuchMethodException(name);
    }

    private static Object call(ApiClient client, String verb, String[] words) throws Throwable {
        switch (verb) {
            case "settings":
                return new SettingsApi(client).getSettings(null, null, null);
            case "allocate":
                return allocate(client, words[0], words[1]);
            case "allocations":
                return allocations(client, words);
            case "kinds":
                return kinds(allocations(client, words));
            case "set-weight":
                return new QueuesApi(client).patchQueue(words[0], new PatchQueue().weight(3), null, null, null);
            case "reset-maximum":
                return new QueuesApi(client).patchQueue(words[0], new PatchQueue().maximum(null), null, null, null);
            case "set-priority":
                return new JobsApi(client).patchJob(words[0], new PatchJob().priority(5), null, null, null);
            case "put-chunk":
                return putChunk(client, words[0], new File(words[1]));
            default:
                return get(client, verb, words);
        }
    }

    /** Returns the answer or the problem. */
    private static Object decode(ApiClient client, String[] words) throws Throwable {
        try {
            return call(client, words[0], Arrays.copyOfRange(words, 1, words.length));
        } catch (ApiException failure) {
            if (failure.getResponseBody() == null) {
                throw failure;
            }
            return client.getObjectMapper().readValue(failure.getResponseBody(), Problem.class);
        }
    }

    /** Makes one call for each line, and returns the answers by verb. */
    private static Map<String, Object> several(ApiClient client, String lines) throws Throwable {
        Map<String, Object> answers = new HashMap<>();
        for (String line : lines.split("\n")) {
            String[] words = line.split(" ");
            answers.put(words[0], decode(client, words));
        }
        return answers;
    }

    public static void main(String[] arguments) throws Throwable {
        ApiClient client = connect();
        Object decoded = arguments[0].equals("several") ? several(client, arguments[1]) : decode(client, arguments);
        System.out.println(client.getObjectMapper().writeValueAsString(decoded));
    }
}
