import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;

/** Runs an SQL file on standalone Flink. */
public final class Query {
    private Query() {}

    /** The argument is the file. Every semicolon in it ends a statement. */
    public static void main(String[] arguments) throws Exception {
        TableEnvironment tables = TableEnvironment.create(EnvironmentSettings.inStreamingMode());
        for (String statement : Files.readString(Path.of(arguments[0])).strip().split(";")) {
            tables.executeSql(statement);
        }
    }
}
