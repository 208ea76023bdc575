"""Generates ten visits a second, and prints each page's running count. An upgrade keeps the counts."""

import argparse

from pyflink.common import Row, Types
from pyflink.datastream import MapFunction, RuntimeContext, StreamExecutionEnvironment
from pyflink.datastream.state import ValueStateDescriptor
from pyflink.table import StreamTableEnvironment

SOURCE = """
CREATE TABLE visits (page INT) WITH (
  'connector' = 'datagen', 'rows-per-second' = '10', 'fields.page.min' = '1', 'fields.page.max' = '3'
)"""


class Count(MapFunction):
    """Keeps one count for each page in Flink's state."""

    def open(self, runtime_context: RuntimeContext) -> None:
        self.count = runtime_context.get_state(ValueStateDescriptor("count", Types.LONG()))

    def map(self, value: Row) -> str:
        count = (self.count.value() or 0) + 1
        self.count.update(count)
        return f"page {value.page}: {count}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--label", default="visits", help="the start of each printed line")
    label = parser.parse_args().label

    environment = StreamExecutionEnvironment.get_execution_environment()
    tables = StreamTableEnvironment.create(environment)
    tables.execute_sql(SOURCE)
    visits = tables.to_data_stream(tables.from_path("visits"))
    visits.key_by(lambda visit: visit.page, Types.INT()).map(Count(), Types.STRING()).uid("count").print(label)
    environment.execute("visits")


if __name__ == "__main__":
    main()
