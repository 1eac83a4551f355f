"""A random walk through the changes of a host's cluster, checked against a model.

Real services join, leave, remove each other and dismantle their clusters, also two at once, and under kills and
partitions. Meanwhile a product makes every call that a worker offers. In the end all hosts form one cluster, which must
have exactly what the product was told.

* `model` has the rules, and `clusters` says which clusters the steps must form. Neither knows the library's code.
* `application` has the product's classes, `product` its calls, and `traffic` the threads that make them.
* `inventory` reads what the cluster has in the end.
* `service` is the program of a host, and `hosts` controls it.
* `steps` has what an administrator does, and `walk` draws the steps and the faults.

A seed fixes the choices, but not the timing. So repeat a seed a few times. The hosts' logs are in the
test's folder.
"""
