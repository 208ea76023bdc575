# Runs a job and an array, and cancels a job. The argument is a further line of the template.
library(batchtools)

writeLines(c(
  "#!/bin/bash",
  "#SBATCH --job-name=<%= job.name %> --output=<%= log.file %> --error=<%= log.file %>",
  "#SBATCH --time=10 --ntasks=1 --cpus-per-task=1 --mem-per-cpu=1024",
  "<%= if (array.jobs) sprintf('#SBATCH --array=1-%i', nrow(jobs)) else '' %>",
  "<%= if (isTRUE(resources$hold)) '#SBATCH --hold' else '' %>",
  commandArgs(trailingOnly = TRUE),
  "Rscript -e 'batchtools::doJobCollection(\"<%= uri %>\")'"
), "slurm.tmpl")
registry <- makeRegistry("registry", conf.file = NA)
registry$cluster.functions <- makeClusterFunctionsSlurm("slurm.tmpl", scheduler.latency = 0)

square <- function(x) {
  file.create(paste0("started-", x))
  while (!file.exists("finish")) Sys.sleep(0.1)
  x^2
}
batchMap(square, 1:4)
submitJobs(1)
submitJobs(data.frame(job.id = 2:3, chunk = 1L), resources = list(chunks.as.arrayjobs = TRUE))
submitJobs(4, resources = list(hold = TRUE))
stopifnot(grepl("^[0-9_]+$", getJobStatus()$batch.id))

while (!all(file.exists(paste0("started-", 1:3)))) Sys.sleep(0.1)
stopifnot(identical(findRunning()$job.id, 1:3), identical(findQueued()$job.id, 4L), nrow(findExpired()) == 0)
stopifnot(isTRUE(killJobs(4)$killed))
file.create("finish")
stopifnot(waitForJobs(1:3, sleep = 1), identical(unlist(reduceResultsList(1:3)), c(1, 4, 9)))
