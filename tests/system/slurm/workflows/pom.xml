<!-- Nextflow's libraries, for tools.sh. Its own launcher would download them at the first run. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>slotkeeper.tests</groupId>
  <artifactId>nextflow-libraries</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>io.nextflow</groupId>
      <artifactId>nextflow</artifactId>
      <!-- Some modules of later versions could not be resolved. -->
      <version>24.10.0</version>
    </dependency>
  </dependencies>
</project>
