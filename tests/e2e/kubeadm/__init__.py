"""kubeadm and real kubelets on the images of deploy/Dockerfile: `make kubeadm`. Not collected by pytest."""
