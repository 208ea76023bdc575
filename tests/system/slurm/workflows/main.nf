// The second task fails once, and asks for another CPU in its next attempt.
// Tasks wait for Nextflow's first `squeue`, which it calls only while one runs.
process square {
    executor 'slurm'
    queue 'main'
    clusterOptions '--account=physics'
    cpus { task.attempt }
    memory '200 MB'
    time '10m'
    errorStrategy 'retry'

    input:
    val x

    output:
    stdout

    script:
    """
    until grep -q 'status > cmd' ${launchDir}/.nextflow.log; do sleep 0.1; done
    [ $x -le $task.attempt ]
    printf 'square=${x * x},cpus=%s' \$SLURM_CPUS_ON_NODE
    """
}

workflow {
    channel.of(1, 2) | square | view
}
